//! `loadgen tool`: the MCP server of `loadgen chaos` and `company --faults`. It writes the begin and the end of each call to a file.
//!
//! Its tool is neither read-only nor idempotent, so no call may run twice. Tests: `loadgen/tests/scenarios/company.rs`.

use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use engine::env::Env;
use engine::tasks;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::support::console::fail;
use crate::support::exit::Exit;

/// The shortest call. The longest takes twice as long.
const CALL: Duration = Duration::from_millis(200);

/// Serves one tool over standard input, and records its calls.
#[derive(Debug, Args)]
pub(crate) struct ToolArgs {
    /// The file that all servers of a run append to.
    file: PathBuf,
    /// The name of the node's process.
    process: String,
}

/// The arguments of a call.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Work {
    /// The messages of its turn. A repeated turn has new call ids, and the same messages.
    pub(crate) messages: Vec<usize>,
    /// Its place among the calls of the turn.
    pub(crate) step: usize,
}

/// A line of the file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) process: String,
    /// The call's id from `_meta`. It is also the call's result.
    pub(crate) id: String,
    pub(crate) work: Work,
    /// False for the line before the call, true for the one after it.
    pub(crate) ended: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) fence: Option<Fence>,
}

/// The seat and the fencing token from a call's `_meta`, and when the call arrived.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Fence {
    pub(crate) seat: String,
    pub(crate) token: u64,
    pub(crate) at: jiff::Timestamp,
}

/// Runs the command until its input ends.
pub(crate) async fn command(ToolArgs { file, process }: ToolArgs) -> Result<Exit, Exit> {
    let served = tasks::blocking(move || {
        let env = Env::system();
        let file = Arc::new(File::options().create(true).append(true).open(file)?);
        io::stdin().lines().try_for_each(|line| serve(&env, &file, &process, &serde_json::from_str(&line?)?))
    });
    served.await.map(|()| Exit::Ok).map_err(|error| fail(Exit::Failed, format_args!("tool: {error}")))
}

fn serve(env: &Env, file: &Arc<File>, process: &str, request: &Value) -> io::Result<()> {
    // A notification has no id, and gets no reply.
    let (Some(id), params) = (request.get("id").cloned(), &request["params"]) else { return Ok(()) };
    let reply =
        move |key: &str, value: Value| write_line(io::stdout(), &json!({"jsonrpc": "2.0", "id": id, key: value}));
    match request["method"].as_str() {
        Some("initialize") => {
            let version = &params["protocolVersion"];
            let server = json!({"name": "loadgen", "version": "1"});
            reply("result", json!({"protocolVersion": version, "capabilities": {"tools": {}}, "serverInfo": server}))
        }
        Some("ping") => reply("result", json!({})),
        Some("tools/list") => {
            let fields =
                json!({"messages": {"type": "array", "items": {"type": "integer"}}, "step": {"type": "integer"}});
            reply(
                "result",
                json!({"tools": [{"name": "work", "inputSchema": {"type": "object", "properties": fields}}]}),
            )
        }
        Some("tools/call") => {
            let (Some(id), Ok(work)) =
                (params["_meta"]["crewlet/call-id"].as_str(), Work::deserialize(&params["arguments"]))
            else {
                return reply(
                    "error",
                    json!({"code": -32602, "message": "a call needs its id, `messages` and `step`"}),
                );
            };
            let fence = params["_meta"]["crewlet/seat"].as_str().zip(params["_meta"]["crewlet/fencing-token"].as_u64());
            let fence = fence.map(|(seat, token)| Fence { seat: seat.to_owned(), token, at: env.wall() });
            let entry = Entry { process: process.to_owned(), id: id.to_owned(), work, ended: false, fence };
            write_line(&**file, &entry)?;
            let env = env.clone();
            let file = file.clone();
            tasks::detach(async move {
                env.sleep(CALL + env.jitter(CALL)).await;
                let result = json!({"content": [{"type": "text", "text": entry.id}]});
                let ended = write_line(&*file, &Entry { ended: true, ..entry }).and_then(|()| reply("result", result));
                if let Err(error) = ended {
                    fail(Exit::Failed, format_args!("tool: {error}"));
                }
            });
            Ok(())
        }
        _ => reply("error", json!({"code": -32601, "message": "no such method"})),
    }
}

/// One write for each line, so that the lines of several processes never mix, and a kill loses none.
fn write_line(mut to: impl Write, value: &impl Serialize) -> io::Result<()> {
    to.write_all(format!("{}\n", serde_json::to_string(value)?).as_bytes())
}
