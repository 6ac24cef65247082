//! One process of an MCP server: its start, its connection and its end. Tests: `engine/node/tests/node/run/mcp.rs`.

use std::io;
use std::os::fd::AsFd;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use crewlet_state::support::group::Group;
use crewlet_state::support::race::unless;
use engine::env::Env;
use engine::tasks;
use mcp_client::{Client, Pipes};
use rustix::process::{Signal, test_kill_process_group};
use tokio::net::unix::pipe;

use super::output;
use super::spec::Spec;

/// How long each step of its end may take.
const STOP_WITHIN: Duration = Duration::from_secs(2);

/// Runs a server until `moved`, or until it ends by itself. Returns why it ended by itself. None of its processes is left then.
/// They have some seconds to end, unless `killed` completes.
pub(super) async fn run(
    env: &Env,
    server: &str,
    spec: &Arc<Spec>,
    moved: impl Future<Output = ()>,
    killed: impl Future<Output = ()>,
    publish: &(dyn Fn(Client) + Sync),
) -> Option<String> {
    let mut command = spec.command();
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut group = match Group::start(&mut command) {
        Ok(group) => group,
        Err(error) => return Some(format!("it cannot be started: {error}")),
    };
    let child = &mut group.command;
    let (Some(input), Some(output), Some(errors)) = (child.stdin.take(), child.stdout.take(), child.stderr.take())
    else {
        unreachable!("all three are pipes")
    };
    let _log = tasks::spawn(output::log(env.clone(), server.to_owned(), spec.clone(), errors));
    // A failed handshake closes its transport. Copies keep the pipes open for the second one.
    let pipes = move || {
        let copies = || {
            let output = pipe::Receiver::from_owned_fd(output.as_fd().try_clone_to_owned()?)?;
            let input = pipe::Sender::from_owned_fd(input.as_fd().try_clone_to_owned()?)?;
            io::Result::Ok(Pipes { output, input })
        };
        copies().map_err(|error| format!("it cannot be started: {error}"))
    };
    let served = async {
        match mcp_client::connect_over_pipes(env, spec.redactor(), Box::new(pipes)).await {
            Ok((connection, client)) => tokio::select! {
                why = client.follow(env, server, publish) => why,
                () = connection.closed() => "it closed its output".to_owned(),
            },
            Err(why) => why,
        }
    };
    let mut failed = tokio::select! {
        biased;
        () = moved => None,
        status = group.ended() => Some(if status.is_some() { "it ended" } else { "its guard ended" }.to_owned()),
        why = served => Some(why),
    };
    // The connection is closed now, which asks the server to end.
    let ends = async {
        let mut status = env.within(env.now() + STOP_WITHIN, group.command.wait()).await;
        if status.is_err() {
            group.signal(Signal::TERM);
            status = env.within(env.now() + STOP_WITHIN, group.command.wait()).await;
        }
        status.ok()
    };
    let status = unless(killed, ends).await.flatten();
    if let (Some(failed), Some(Ok(status))) = (&mut failed, status) {
        *failed = format!("{failed} ({status})");
    }
    let id = group.kill().await;
    // The next server may need what a child of this one still holds. The system has to end those.
    let by = env.now() + STOP_WITHIN;
    while test_kill_process_group(id).is_ok() && env.now() < by {
        env.sleep(Duration::from_millis(5)).await;
    }
    failed
}
