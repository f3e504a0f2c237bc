//! Plays a script on both machines, and reports every difference that the device's table does not list.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::guest::{Guest, Hardware};

/// A register, the bits that may differ, and why. An entry also covers each longer name that adds words to its own.
pub(crate) type Known = (&'static str, u32, &'static str);
pub(crate) type Script = fn(&Guest, &mut Random);

const SEEDS: u32 = 4;
/// For each register.
const EXAMPLES: usize = 4;
/// Steps that an example shows before its own.
const CONTEXT: usize = 3;
/// Scripts that may end early before the test gives up. Each may have waited for its time limit.
const FAILURES: usize = 3;

pub(crate) struct Random(u32);

impl Random {
    pub(crate) fn new(seed: u32) -> Self {
        Self(seed)
    }

    pub(crate) fn word(&mut self) -> u32 {
        self.0 = self.0.wrapping_add(0x9e37_79b9);
        let mixed = (self.0 ^ (self.0 >> 16)).wrapping_mul(0x85eb_ca6b);
        let mixed = (mixed ^ (mixed >> 13)).wrapping_mul(0xc2b2_ae35);
        mixed ^ (mixed >> 16)
    }

    pub(crate) fn below(&mut self, end: u32) -> u32 {
        self.word() % end
    }

    pub(crate) fn flip(&mut self) -> bool {
        self.below(2) == 0
    }

    pub(crate) fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.word() as usize % items.len()]
    }

    pub(crate) fn bytes(&mut self, count: u32) -> Vec<u8> {
        (0..count).map(|_| self.word().to_le_bytes()[0]).collect()
    }
}

/// What a script did, and the values that it observed.
pub(crate) struct Step {
    what: String,
    pub(crate) seen: Vec<(String, u32)>,
}

impl Step {
    pub(crate) fn new(what: String) -> Self {
        Self { what, seen: Vec::new() }
    }
}

#[derive(Default)]
struct Report {
    /// By register and unlisted bits: how often they differed, and the first case.
    unlisted: BTreeMap<String, BTreeMap<u32, (usize, String)>>,
    /// The entries of the table that were needed.
    needed: BTreeSet<&'static str>,
    compared: usize,
}

fn covers(entry: &str, name: &str) -> bool {
    name.strip_prefix(entry).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
}

/// The last steps, one a line.
fn history(steps: &[Step]) -> String {
    let last = &steps[steps.len().saturating_sub(CONTEXT + 1)..];
    last.iter().map(|step| format!("      {}", step.what)).collect::<Vec<_>>().join("\n")
}

impl Report {
    fn add(&mut self, known: &[Known], seed: u32, ours: &[Step], qemu: &[Step]) {
        for (index, (our_step, qemu_step)) in ours.iter().zip(qemu).enumerate() {
            let case = |values: String| {
                format!("{values}; seed {seed}, step {index}:\n{}", history(&ours[..=index]))
            };
            for at in 0..our_step.seen.len().max(qemu_step.seen.len()) {
                match (our_step.seen.get(at), qemu_step.seen.get(at)) {
                    (Some((name, value)), Some((other, expected))) if name == other => {
                        let bits = self.unlisted_bits(known, name, value ^ expected);
                        self.record(name, bits, || {
                            case(format!("ours {value:#x}, QEMU {expected:#x}"))
                        });
                    }
                    (one, other) => {
                        self.record("the observations of a step", u32::MAX, || {
                            case(format!("ours {one:x?}, QEMU {other:x?}"))
                        });
                        break;
                    }
                }
            }
        }
    }

    fn unlisted_bits(&mut self, known: &[Known], name: &str, differing: u32) -> u32 {
        self.compared += 1;
        let mut bits = differing;
        for &(entry, mask, _) in known {
            if covers(entry, name) && differing & mask != 0 {
                self.needed.insert(entry);
                bits &= !mask;
            }
        }
        bits
    }

    fn record(&mut self, name: &str, bits: u32, case: impl FnOnce() -> String) {
        if bits != 0 {
            let register = self.unlisted.entry(name.to_owned()).or_default();
            register.entry(bits).or_insert_with(|| (0, case())).0 += 1;
        }
    }

    fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (name, groups) in &self.unlisted {
            let all = groups.keys().fold(0_u32, |all, bits| all | bits);
            lines.push(format!("{name}: bits {all:#x} differ"));
            for (bits, (count, case)) in groups.iter().take(EXAMPLES) {
                lines.push(format!("  {bits:#x}, {count} times, first with {case}"));
            }
        }
        lines
    }
}

/// The steps that were taken, and the message of the panic that ended them early.
fn play(guest: Guest, script: Script, seed: u32) -> (Vec<Step>, Option<String>) {
    let result = catch_unwind(AssertUnwindSafe(|| script(&guest, &mut Random::new(seed))));
    let message = result.err().map(|panic| match panic.downcast::<String>() {
        Ok(message) => *message,
        Err(_) => "see the panic above".to_owned(),
    });
    (guest.into_steps(), message)
}

fn number_in(variable: &str) -> Option<u32> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")))
}

pub(crate) fn compare(hardware: Hardware, known: &[Known], script: Script) {
    let seeds = match number_in("HOLDFAST_DEVICE_SEED") {
        Some(seed) => seed..=seed,
        None => 1..=number_in("HOLDFAST_DEVICE_SEEDS").unwrap_or(SEEDS),
    };
    let (mut report, mut failures) = (Report::default(), Vec::new());
    for seed in seeds {
        let ours = play(Guest::in_ours(hardware).0, script, seed);
        let qemu = play(Guest::in_qemu(hardware), script, seed);
        report.add(known, seed, &ours.0, &qemu.0);
        for (machine, (steps, message)) in [("our machine", ours), ("QEMU", qemu)] {
            if let Some(message) = message {
                let history = history(&steps);
                failures.push(format!("seed {seed} ended on {machine}: {message}\n{history}"));
            }
        }
        if failures.len() >= FAILURES {
            break;
        }
    }
    // Another seed or another version of QEMU may need them.
    for (entry, _, reason) in known.iter().filter(|(entry, ..)| !report.needed.contains(entry)) {
        println!("listed, but no different in this run: {entry} ({reason})");
    }
    failures.extend(report.lines());
    assert!(failures.is_empty(), "fix these differences, or list them:\n{}", failures.join("\n"));
    assert!(report.compared > 0, "nothing was compared");
}

#[test]
fn a_report_has_every_difference_that_the_table_does_not_list() {
    let steps = |seen: &[(&str, u32)]| {
        let seen = seen.iter().map(|&(name, value)| (name.to_owned(), value)).collect();
        [Step { what: "a step".to_owned(), seen }]
    };
    let ours = steps(&[("IS", 1), ("IS after a reset", 7), ("ISR", 1), ("CI", 5), ("CI", 0)]);
    let qemu = steps(&[("IS", 0), ("IS after a reset", 0), ("ISR", 0), ("CI", 5)]);
    let mut report = Report::default();
    report.add(&[("IS", 1, "a reason"), ("IS after a reset", 2, "another")], 9, &ours, &qemu);
    let lines = report.lines();
    let headings: Vec<&str> = lines.iter().step_by(2).map(String::as_str).collect();
    let expected = [
        "IS after a reset: bits 0x4 differ",
        "ISR: bits 0x1 differ",
        "the observations of a step: bits 0xffffffff differ",
    ];
    assert_eq!(headings, expected);
    assert!(lines[1].ends_with("ours 0x7, QEMU 0x0; seed 9, step 0:\n      a step"));
}
