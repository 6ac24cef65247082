//! Runs the shell blocks of `docs/tutorial.md` in one shell, and compares their output with the text blocks that follow them.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use engine::env::Env;
use kit::free_port;
use rustix::process::{Pid, Signal, kill_process_group};

const SEPARATOR: &str = "end-of-the-block";
const TIMEOUT: Duration = Duration::from_secs(600);

/// The page with free ports, and with a time zone in which the budget's day does not end soon.
fn page(env: &Env) -> String {
    let zone = if env.wall().as_second() / 3600 % 24 == 23 { "Asia/Tokyo" } else { "UTC" };
    let members = format!("n1=127.0.0.1:{} n2=127.0.0.2:{} n3=127.0.0.3:{}", free_port(), free_port(), free_port());
    let changes = [
        ("crewlet run >", "crewlet run ../node.toml >".to_owned()),
        ("8081", free_port().to_string()),
        ("n1=127.0.0.1 n2=127.0.0.2 n3=127.0.0.3", format!("{members} --api-port {}", free_port())),
        ("time_zone: UTC", format!("time_zone: {zone}")),
        // On a busy machine, another node can be the first to ask for the seat.
        ("n1 holds the seat.", "… holds the seat.".to_owned()),
        (
            "fencing token 1799179200000004\nfencing token 1799179290000031",
            "fencing token …\nfencing token …".to_owned(),
        ),
    ];
    changes.into_iter().fold(fs::read_to_string("../docs/tutorial.md").unwrap(), |page, (shown, used)| {
        assert!(page.contains(shown), "the tutorial lacks {shown}");
        page.replace(shown, &used)
    })
}

/// Each block of commands, with the output that the page shows for it.
fn steps(page: &str) -> Vec<(&str, &str)> {
    let mut steps = Vec::new();
    for block in page.split("```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("sh", commands) => steps.push((commands, "")),
            ("text", output) => steps.last_mut().unwrap().1 = output,
            (kind, _) => panic!("the test cannot run a block of {kind:?}"),
        }
    }
    steps
}

/// Whether the output has the shown words in their order. `…` stands for any text.
fn matches(shown: &str, output: &str) -> bool {
    let words = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
    let output = words(output);
    shown.split('…').try_fold(&*output, |rest, part| Some(rest.split_once(&words(part))?.1)).is_some()
}

#[tokio::test]
async fn tutorial_prints_what_it_shows() {
    let (env, dir, port) = (Env::system(), tempfile::tempdir().unwrap(), free_port());
    let (page, printed) = (page(&env), dir.path().join("printed"));
    let steps = steps(&page);
    let script = Vec::from_iter(steps.iter().map(|(commands, _)| *commands)).join(&format!("echo {SEPARATOR}\n"));
    let programs = Path::new(env!("CARGO_BIN_EXE_loadgen")).parent().unwrap();
    assert!(programs.join("crewlet").exists(), "run this test with --workspace");
    fs::write(dir.path().join("node.toml"), format!("api.port = {port}")).unwrap();
    let output = fs::File::create(&printed).unwrap();
    let mut shell = tokio::process::Command::new("bash");
    shell.args(["-ec", &script]).current_dir(dir.path()).process_group(0);
    shell.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()));
    shell.env("CREWLET_API", format!("http://127.0.0.1:{port}")).env_remove("CREWLET_API_TOKEN");
    let mut shell = shell.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap();
    let group = Pid::from_raw(shell.id().unwrap().try_into().unwrap()).unwrap();
    let ended = env.within(env.now() + TIMEOUT, shell.wait()).await;
    testbed::process::unless_gone(kill_process_group(group, Signal::KILL)).unwrap();

    let printed = fs::read_to_string(printed).unwrap();
    assert!(ended.into_iter().any(|status| status.unwrap().success()), "{printed}");
    assert!(steps.iter().filter(|(_, shown)| !shown.is_empty()).count() >= 6);
    for ((commands, shown), output) in steps.iter().zip(printed.split(SEPARATOR)) {
        assert!(matches(shown, output), "{commands}printed{output}instead of\n{shown}");
    }
    let tickets = fs::read_to_string(dir.path().join("crewlet-tutorial/tickets.txt")).unwrap();
    let tokens = Vec::from_iter(tickets.lines().map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()));
    assert!(matches!(tokens[..], [_, _, before, after] if after > before), "{tickets}");
}
