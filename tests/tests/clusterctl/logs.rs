//! What agents log while a member is away.

use super::leader::three;
use super::rig::{Node, can_run, wait};

fn log(node: &Node) -> String {
    std::fs::read_to_string(node.path("log")).unwrap()
}

#[test]
fn an_unreachable_peer_is_logged_when_it_goes_and_when_it_returns() {
    if !can_run("an_unreachable_peer_is_logged_when_it_goes_and_when_it_returns") {
        return;
    }
    let [leader, _second, mut third] = three();
    let before = log(&leader).len();
    let lines = |words: &str| -> Vec<String> {
        let about = |line: &&str| line.contains(words) && !line.contains("node 2 at");
        log(&leader)[before..].lines().filter(about).map(str::to_owned).collect()
    };
    // First it is silent, as after a power cut; then it refuses connections.
    third.freeze();
    wait("the outage is logged", || !lines("is unreachable").is_empty());
    third.kill();
    // Until it is fenced, a lease later, the leader retries many times.
    wait("it is fenced", || leader.ctl(&["node", "list"]).stdout.contains("fenced"));
    third.start_again();
    wait("the return is logged", || !lines("is reachable again").is_empty());
    assert_eq!((lines("is unreachable").len(), lines("is reachable again").len()), (1, 1));
    let warnings = lines(" WARN ");
    assert!(!warnings.iter().any(|line| line.contains("openraft")), "{warnings:#?}");
    assert!(warnings.len() <= 3, "{warnings:#?}");
}
