//! One agent: what it is told, what its answers mean, and that nothing of it is left.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use subprocess::KEPT_BYTES;

use super::test_agents::{Folder, LONG, agent, gone, plain, secret};
use super::{Action, Agent, AgentError, Denied, OptionValue, Power, Programs};

const SHORT: Duration = Duration::from_millis(300);

fn denied(program: &str, key: &str, value: &str) -> Denied {
    let options = BTreeMap::from([(key.to_owned(), OptionValue::Secret(value.to_owned()))]);
    Agent::new(program, options).unwrap_err()
}

#[tokio::test]
async fn everything_goes_through_standard_input() {
    let folder = Folder::new();
    let script = "#!/bin/sh
        dir=${0%/*}
        cat > $dir/input; env > $dir/env; pwd > $dir/folder; echo \"$#\" > $dir/arguments
        ps -o pgid= -p $$ | tr -d ' ' > $dir/group; echo $$ > $dir/pid";
    folder.program("fence_x", script);
    let options =
        [("ip", plain("10.0.0.1")), ("passwd", secret("s3=cret pw")), ("plug", plain("#3"))];
    agent("fence_x", &options).off(&folder.programs(), LONG).await.unwrap();
    assert_eq!(folder.read("input"), "ip=10.0.0.1\npasswd=s3=cret pw\nplug=#3\naction=off\n");
    assert_eq!((folder.read("arguments"), folder.read("folder")), ("0\n".into(), "/\n".into()));
    assert_eq!(folder.read("group"), folder.read("pid"));
    let environment = folder.read("env");
    let mut names: Vec<_> =
        environment.lines().map(|line| line.split('=').next().unwrap()).collect();
    names.retain(|name| !["PWD", "_", "SHLVL", "OLDPWD"].contains(name));
    names.sort_unstable();
    assert_eq!(names, ["HOME", "LC_ALL", "PATH"]);
}

#[tokio::test]
async fn only_0_is_on_and_only_2_is_off() {
    let folder = Folder::new();
    let programs = folder.programs();
    for code in [0, 1, 2, 3, 126, 127, 255] {
        let agent = folder.agent("x", &format!("take; exit {code}"));
        let status = agent.status(&programs, LONG).await;
        match code {
            0 => assert_eq!(status.unwrap(), Power::On),
            2 => assert_eq!(status.unwrap(), Power::Off),
            _ => {
                assert!(matches!(status, Err(AgentError::Failed { code: had, .. }) if had == code))
            }
        }
        for switched in [agent.off(&programs, LONG).await, agent.on(&programs, LONG).await] {
            match code {
                0 => switched.unwrap(),
                _ => assert!(matches!(switched, Err(AgentError::Failed { .. })), "{code}"),
            }
        }
    }
}

#[tokio::test]
async fn an_answer_that_contradicts_itself_is_none() {
    let folder = Folder::new();
    for script in ["take; echo 'Status: ON'; exit 2", "take; echo 'Status: OFF' >&2; exit 0"] {
        let error = folder.agent("x", script).status(&folder.programs(), LONG).await.unwrap_err();
        assert!(matches!(error, AgentError::Contradiction { .. }), "{error}");
    }
}

#[tokio::test]
async fn who_did_not_read_the_question_gives_no_answer() {
    let folder = Folder::new();
    // A shell that cannot read its script ends with 2, as does Python: the code that means off.
    folder.program("fence_broken", "#!/bin/dash\nif then fi (\n");
    let broken = agent("fence_broken", &[]);
    let error = broken.status(&folder.programs(), LONG).await.unwrap_err();
    assert!(matches!(error, AgentError::Unread { code: 2, .. }), "{error}");
    assert!(error.is_final());
    // However much it was to read, and even if it closed its input.
    let closes = folder.agent("closes", "exec 0<&-; exit 0");
    let long = agent(closes.program(), &[("plug", plain(&"x".repeat(16_000)))]);
    let error = long.off(&folder.programs(), LONG).await.unwrap_err();
    assert!(matches!(error, AgentError::Unread { code: 0, .. }), "{error}");
}

#[tokio::test]
async fn one_that_hangs_is_killed_with_its_children() {
    let folder = Folder::new();
    let script = "trap '' TERM HUP INT; take; echo waiting for hunter2 >&2
        (trap '' TERM HUP INT; sleep 600) & echo $! > $dir/child; echo $$ > $dir/pid
        while :; do sleep 600; done";
    let hangs = folder.agent("hangs", script);
    let hangs = agent(hangs.program(), &[("password", plain("hunter2"))]);
    let error = hangs.off(&folder.programs(), SHORT).await.unwrap_err();
    let AgentError::TimedOut { action: Action::Off, limit: SHORT, said, .. } = &error else {
        panic!("{error}")
    };
    assert_eq!(said, "waiting for ***");
    gone(folder.pid("pid").await).await;
    gone(folder.pid("child").await).await;
}

#[tokio::test]
async fn one_that_is_no_longer_waited_for_is_killed_with_its_children() {
    let folder = Folder::new();
    let script = "trap '' TERM; take; (trap '' TERM; sleep 600) & echo $! > $dir/child
        echo $$ > $dir/pid; while :; do sleep 600; done";
    let (hangs, programs) = (folder.agent("hangs", script), folder.programs());
    let run = tokio::spawn(async move { hangs.off(&programs, LONG).await });
    let (pid, child) = (folder.pid("pid").await, folder.pid("child").await);
    run.abort();
    assert!(run.await.unwrap_err().is_cancelled());
    gone(pid).await;
    gone(child).await;
}

#[tokio::test]
async fn a_crash_is_told_by_its_signal() {
    let folder = Folder::new();
    let crashes = folder.agent("crashes", "take; echo oh; kill -SEGV $$");
    let error = crashes.status(&folder.programs(), LONG).await.unwrap_err();
    assert!(matches!(&error, AgentError::Killed { signal: 11, .. }), "{error}");
    assert!(error.to_string().contains("signal 11 during `status`: \"oh\""), "{error}");
}

#[tokio::test]
async fn one_that_prints_without_end_is_bounded() {
    let folder = Folder::new();
    let prints = folder.agent("prints", "take; yes 'no end' & yes 'no end' >&2");
    let begin = Instant::now();
    let error = prints.off(&folder.programs(), SHORT).await.unwrap_err();
    let AgentError::TimedOut { said, .. } = &error else { panic!("{error}") };
    assert!(said.len() <= KEPT_BYTES && said.contains("no end / no end"));
    assert!(error.to_string().len() < 1000 && begin.elapsed() < LONG / 4);
    let much = folder.agent("much", "take; yes 'much' | head -c 20000000; echo the end >&2");
    much.off(&folder.programs(), LONG).await.unwrap();
}

#[tokio::test]
async fn a_grandchild_that_holds_the_pipes_is_killed_and_not_waited_for() {
    let folder = Folder::new();
    let leaves = folder.agent("leaves", "take; sleep 600 & echo $! > $dir/child; exit 2");
    let begin = Instant::now();
    assert_eq!(leaves.status(&folder.programs(), LONG).await.unwrap(), Power::Off);
    gone(folder.pid("child").await).await;
    // One that left the group lives on, and is not waited for either.
    let flees = folder.agent("flees", "take; setsid sleep 3 & exit 2");
    assert_eq!(flees.status(&folder.programs(), LONG).await.unwrap(), Power::Off);
    assert!(begin.elapsed() < Duration::from_secs(3));
}

#[tokio::test]
async fn what_cannot_be_run_is_told_with_a_remedy() {
    let folder = Folder::new();
    let missing = agent("fence_missing", &[]);
    std::fs::create_dir(folder.path().join("fence_missing")).unwrap();
    let error = missing.status(&folder.programs(), LONG).await.unwrap_err();
    assert!(matches!(error, AgentError::NotInstalled { .. }), "{error}");
    assert!(error.to_string().contains("install the package fence-agents"), "{error}");
    folder.write("fence_plain", "no bit says that it can be run");
    let error = Programs::find(&folder.programs(), &agent("fence_plain", &[])).unwrap_err();
    assert!(matches!(error, AgentError::NotInstalled { .. }), "{error}");
    folder.program("fence_x", "#!/no/such/interpreter\n");
    let error = agent("fence_x", &[]).status(&folder.programs(), LONG).await.unwrap_err();
    assert!(matches!(error, AgentError::Io { .. }), "{error}");
    assert!(error.to_string().contains("reinstall"), "{error}");
}

#[tokio::test]
async fn a_failure_is_told_without_the_secret_and_with_a_remedy() {
    let folder = Folder::new();
    let script =
        "take; printf 'ERROR: %s\\033[2J\\nUnable to connect/login\\n' \"$input\" >&2; exit 1";
    let wrong = folder.agent("wrong", script);
    let wrong = agent(wrong.program(), &[("snmp_priv_passwd", secret("hunter2"))]);
    let error = wrong.off(&folder.programs(), LONG).await.unwrap_err().to_string();
    assert!(error.contains("=*** / action=off[2J / Unable to connect/login"), "{error}");
    assert!(error.contains("check the user name, the password"), "{error}");
    assert!(!error.contains("hunter2") && !error.contains(char::is_control), "{error}");
    assert!(!format!("{wrong:?}").contains("hunter2"));
}

#[test]
fn only_names_of_power_agents_are_run() {
    for name in [
        "",
        "fence_",
        "ipmilan",
        "/usr/sbin/fence_ipmilan",
        "fence_../x",
        "fence_x y",
        "fence_X",
        "fence_x;id",
        "fence_x\n",
        "Fence_x",
        "fence_é",
        "fence_x\0",
    ] {
        let error = Agent::new(name, BTreeMap::new()).unwrap_err();
        assert!(matches!(error, Denied::Program { .. }), "{name}");
    }
    for name in ["fence_ack_manual", "fence_scsi", "fence_heuristics_ping"] {
        let error = Agent::new(name, BTreeMap::new()).unwrap_err();
        assert!(matches!(error, Denied::NotPower { .. }), "{name}");
    }
    let label = |options: &[_]| agent("fence_apc_snmp", options).label();
    assert_eq!(
        label(&[("ip", plain("pdu1")), ("plug", plain("3"))]),
        "fence_apc_snmp at pdu1, plug 3"
    );
    assert_eq!(label(&[("ip", secret("pdu1"))]), "fence_apc_snmp");
}

#[test]
fn an_option_can_be_neither_another_one_nor_the_action() {
    for key in ["", "a b", "a=b", "#a", "a\n", "1a", "-a", "é", " a"] {
        let error = denied("fence_x", key, "v");
        assert!(matches!(error, Denied::Key { .. }), "{key:?}: {error}");
    }
    for key in [
        "action",
        "Action",
        "option",
        "method",
        "missing-as-off",
        "missing_as_off",
        "ipmitool_path",
        "ipmitool-path",
        "passwd_script",
        "debug",
        "debug_file",
        "debug-file",
        "ssh_options",
    ] {
        let error = denied("fence_x", key, "v");
        assert!(matches!(error, Denied::Reserved { .. }), "{key}: {error}");
    }
    for value in [
        "hunter2\naction=status",
        "hunter2\raction=status",
        "a\0b",
        "a\u{85}b",
        "a\u{2028}b",
        "\t",
        "a\u{202e}b",
        " a",
        "a ",
        "\"a\"",
    ] {
        let error = denied("fence_x", "plug", value);
        assert!(matches!(error, Denied::Value { .. }), "{value:?}: {error}");
        assert!(!error.to_string().contains("hunter2"), "{error}");
    }
    let error = denied("fence_x", "plug", &"a".repeat(17_000));
    assert!(matches!(error, Denied::TooLong { .. }), "{error}");
    agent("fence_x", &[("api_path", plain("/rest")), ("tenantId", plain("")), ("a", plain("x=y"))]);
}
