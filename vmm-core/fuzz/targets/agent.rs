//! A guest agent that answers anything.

#![no_main]

// It is the VM process's alone: it is tried by its source.
#[allow(dead_code)]
#[path = "../../../node-agent/vm-process/src/guest_agent/talk.rs"]
mod talk;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Duration;

use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;

use talk::{Line, Talk};

/// Nobody waits: what is not said yet never is.
const LIMIT: Duration = Duration::from_secs(10);

#[derive(Debug, Arbitrary)]
enum Answer {
    /// To be understood as what was asked for.
    Returns(Vec<u8>),
    /// A line.
    Says(Vec<u8>),
    /// Bytes that end no line.
    Begins(Vec<u8>),
}

#[derive(Debug, Arbitrary)]
enum Question {
    Lives,
    Addresses,
    Freeze,
    Thaw,
    Time,
    Cpus(u64, u64),
    Memory(u64, u64),
    Start,
    Status(i64),
}

/// It repeats the number that it is to, so that it is listened to; all else that it says was made up before.
struct Agent {
    answers: RefCell<VecDeque<Answer>>,
    says: RefCell<VecDeque<u8>>,
}

impl Line for Agent {
    fn send(&self, bytes: &[u8]) -> usize {
        let asked = String::from_utf8_lossy(bytes);
        let mut says = self.says.borrow_mut();
        if let Some((_, number)) = asked.split_once("\"id\":") {
            let number: String = number.chars().take_while(char::is_ascii_digit).collect();
            says.push_back(0xff);
            says.extend(format!("{{\"return\": {number}}}\n").into_bytes());
            return bytes.len();
        }
        match self.answers.borrow_mut().pop_front() {
            Some(Answer::Returns(value)) => {
                says.extend([b"{\"return\": ".as_slice(), &value, b"}\n"].concat());
            }
            Some(Answer::Says(line)) => says.extend([line.as_slice(), b"\n"].concat()),
            Some(Answer::Begins(bytes)) => says.extend(bytes),
            None => {}
        }
        bytes.len()
    }

    fn receive(&self, bytes: &mut [u8], _: Duration) -> usize {
        let mut says = self.says.borrow_mut();
        let count = bytes.len().min(says.len());
        bytes.iter_mut().zip(says.drain(..count)).for_each(|(to, from)| *to = from);
        count
    }
}

fuzz_target!(|input: (Vec<Answer>, Vec<Question>)| {
    let (answers, questions) = input;
    let answers = RefCell::new(answers.into());
    let mut talk = Talk::new(Agent { answers, says: RefCell::default() });
    for question in questions {
        match question {
            Question::Lives => {
                let _ = talk.lives(LIMIT);
            }
            Question::Addresses => drop(talk.addresses(LIMIT)),
            Question::Freeze => drop(talk.freeze(LIMIT)),
            Question::Thaw => drop(talk.thaw(LIMIT)),
            Question::Time => drop(talk.set_time(LIMIT)),
            Question::Start => drop(talk.start_command("true", &[], "", LIMIT)),
            Question::Status(pid) => drop(talk.command_status(pid, LIMIT)),
            Question::Cpus(first, count) => {
                drop(talk.use_cpus(&(first..first.saturating_add(count)), LIMIT));
            }
            Question::Memory(first, count) => {
                drop(talk.use_memory(&(first..first.saturating_add(count)), LIMIT));
            }
        }
    }
});
