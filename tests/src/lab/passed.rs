//! What has passed is not played once more when its test needs another try: an emulated machine that stalled for too long in
//! the last scenario would cost minutes. What was begun and has not passed is played first.

use std::collections::BTreeSet;
use std::io::Write;

/// The environment variable that names the file in which it is noted. Without it all is played again.
const FILE_VARIABLE: &str = "HOLDFAST_PASSED";

/// What has become of a scenario.
#[derive(Debug, Clone, Copy)]
pub(super) enum Outcome {
    Begun,
    Passed,
}

/// Whether the running test has failed before. nextest counts its tries from 1 on.
fn is_another_try() -> bool {
    std::env::var("NEXTEST_ATTEMPT").is_ok_and(|attempt| attempt != "1")
}

/// Notes that of a scenario of the running test.
pub(super) fn note(scenario: &str, outcome: Outcome) {
    let Some(path) = std::env::var_os(FILE_VARIABLE) else { return };
    let file = std::fs::OpenOptions::new().append(true).create(true).open(path);
    let written = file.and_then(|mut file| writeln!(file, "{}{scenario}", prefix(outcome)));
    if let Err(error) = written {
        println!("another try would not know of `{scenario}`: {error}");
    }
}

/// The scenarios of the running test that got so far in its former tries.
pub(super) fn before(outcome: Outcome) -> BTreeSet<String> {
    let Some(path) = std::env::var_os(FILE_VARIABLE).filter(|_| is_another_try()) else {
        return BTreeSet::new();
    };
    let noted = std::fs::read_to_string(path).unwrap_or_default();
    of(&noted, &prefix(outcome))
}

fn of(noted: &str, prefix: &str) -> BTreeSet<String> {
    noted.lines().filter_map(|line| line.strip_prefix(prefix)).map(str::to_owned).collect()
}

/// A line begins with the test.
fn prefix(outcome: Outcome) -> String {
    format!("{} {outcome:?}: ", std::env::var("NEXTEST_TEST_NAME").unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_test_has_its_own() {
        let noted = "a_test: one\nanother: two\na_test: three: four\n";
        let of = of(noted, "a_test: ");
        assert!(of.iter().eq(["one", "three: four"]), "{of:?}");
    }
}
