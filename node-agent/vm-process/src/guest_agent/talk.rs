//! The guest agent's protocol: a line of JSON each way (QEMU Guest Agent Protocol Reference).
//!
//! What it says is the guest's, and may be anything: an answer is bounded, and waited for no longer than its limit.
//! After one that did not come, or made no sense, the two are out of step. A random number that the agent repeats
//! brings them together again: what comes before that was said to something else.

use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use proto_internal::v1::InterfaceAddress;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use vmm_core::virtio::ConsolePort;

/// Most bytes that are read for one answer, with what came too late of those before.
const ANSWER_BYTES: usize = 1 << 20;
/// Bytes that are kept of each output stream of a command.
pub(super) const OUTPUT_BYTES: usize = 1 << 20;
/// Strings are cut here: at a whole base64 group, just beyond [`OUTPUT_BYTES`].
const STRING_BYTES: usize = (OUTPUT_BYTES + 1).div_ceil(3) * 4;
/// Most bytes that are skipped of a command's output. qemu-ga itself keeps 16 MiB of each stream.
const SKIPPED_BYTES: usize = 48 << 20;
/// The agent forgets half a request at this byte, and begins with it where it repeats a number.
const DELIMITER: u8 = 0xff;
/// Most addresses of a guest that are told.
const ADDRESSES_MAX: usize = 32;
/// Most blocks of memory in one request: the port holds some KiB of what the guest has not read.
const BLOCKS_MAX: usize = 128;

/// Why a request has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unanswered {
    /// None came in time, or none that made sense.
    #[error("it does not answer")]
    Silent,
    /// The agent cannot, or is not to.
    #[error("it refused the request: {0}")]
    Refused(String),
}

/// The way to an agent.
pub(super) trait Line {
    /// Gives how many bytes were taken.
    fn send(&self, bytes: &[u8]) -> usize;
    /// Waits for `limit` at most; gives how many bytes came.
    fn receive(&self, bytes: &mut [u8], limit: Duration) -> usize;
}

impl Line for Arc<ConsolePort> {
    fn send(&self, bytes: &[u8]) -> usize {
        self.write_input(bytes)
    }

    fn receive(&self, bytes: &mut [u8], limit: Duration) -> usize {
        self.read_output(bytes, limit)
    }
}

#[derive(Deserialize)]
struct Answer<T> {
    #[serde(rename = "return")]
    value: Option<T>,
    error: Option<Refusal>,
}

#[derive(Deserialize)]
struct Refusal {
    desc: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Interface {
    #[serde(default)]
    name: String,
    #[serde(default)]
    hardware_address: String,
    #[serde(default)]
    ip_addresses: Vec<Address>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Address {
    ip_address: String,
    #[serde(default)]
    prefix: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Cpu {
    logical_id: u64,
    online: bool,
}

#[derive(Deserialize)]
struct BlockInfo {
    size: u64,
}

/// A block of a guest's memory, as its kernel counts them.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Block {
    phys_index: u64,
    online: bool,
}

#[derive(Deserialize)]
struct Started {
    pid: i64,
}

/// The state of a command in the guest. Its output is in base64.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct CommandStatus {
    pub(super) exited: bool,
    pub(super) exitcode: Option<i64>,
    pub(super) signal: Option<i64>,
    #[serde(default)]
    pub(super) out_data: String,
    #[serde(default)]
    pub(super) err_data: String,
}

/// What is left for the answer to a request.
struct Bounds {
    end: Instant,
    bytes: usize,
    /// Bytes of overlong strings that may still be skipped.
    skipped: usize,
    /// Bytes since the last quote or newline.
    run: usize,
}

impl Bounds {
    fn new(limit: Duration) -> Self {
        Self { end: Instant::now() + limit, bytes: ANSWER_BYTES, skipped: 0, run: 0 }
    }

    /// Appends `bytes` to `kept`, without the ends of overlong strings. `None`: the answer is too long.
    fn admit(&mut self, bytes: &[u8], kept: &mut Vec<u8>) -> Option<()> {
        for byte in bytes {
            self.run = if matches!(byte, b'"' | b'\n') { 0 } else { self.run + 1 };
            if self.run > STRING_BYTES {
                self.skipped = self.skipped.checked_sub(1)?;
            } else {
                self.bytes = self.bytes.checked_sub(1)?;
                kept.push(*byte);
            }
        }
        Some(())
    }
}

/// The talk with an agent.
#[derive(Debug)]
pub(super) struct Talk<L> {
    line: L,
    /// The last request has had its answer.
    in_step: bool,
    /// What came behind the last line.
    rest: Vec<u8>,
    /// Something came since the last request.
    heard: bool,
    /// The guest is to hold its file systems still.
    holds: bool,
}

impl<L: Line> Talk<L> {
    pub(super) fn new(line: L) -> Self {
        Self { line, in_step: false, rest: Vec::new(), heard: false, holds: false }
    }

    /// Whether the agent gives a sign of life: any, since a guest may be slow.
    pub(super) fn lives(&mut self, limit: Duration) -> bool {
        let _ = self.ask::<IgnoredAny>("guest-ping", limit);
        self.heard
    }

    /// Whether the last request has had its answer. If so, the guest holds no file systems still that it is not to.
    pub(super) fn is_in_step(&self) -> bool {
        self.in_step
    }

    /// The guest's IP addresses.
    pub(super) fn addresses(
        &mut self,
        limit: Duration,
    ) -> Result<Vec<InterfaceAddress>, Unanswered> {
        let interfaces: Vec<Interface> = self.ask("guest-network-get-interfaces", limit)?;
        Ok(told(&interfaces))
    }

    /// Has the guest write out its file systems and hold them still; whether it holds any. [`Self::thaw`] must
    /// follow, whatever comes of it.
    pub(super) fn freeze(&mut self, limit: Duration) -> Result<bool, Unanswered> {
        self.holds = true;
        Ok(self.ask::<u64>("guest-fsfreeze-freeze", limit)? > 0)
    }

    /// Gives the guest its file systems back, if it was to hold them still. Where the agent does not say that it has,
    /// the next talk begins with that.
    pub(super) fn thaw(&mut self, limit: Duration) -> Result<(), Unanswered> {
        if !std::mem::take(&mut self.holds) {
            return Ok(());
        }
        let thawed = self.ask::<IgnoredAny>("guest-fsfreeze-thaw", limit);
        self.in_step &= thawed.is_ok();
        thawed.map(drop)
    }

    /// Asks the guest to power off. The protocol has no response for success.
    pub(super) fn shut_down(&mut self, limit: Duration) -> Result<(), Unanswered> {
        match self.ask::<IgnoredAny>("guest-shutdown", limit) {
            Ok(_) | Err(Unanswered::Silent) => Ok(()),
            Err(refused) => Err(refused),
        }
    }

    /// Has the guest set its clock to what it is here.
    pub(super) fn set_time(&mut self, limit: Duration) -> Result<(), Unanswered> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now_ns = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
        let arguments = json!({ "time": now_ns });
        let request = json!({ "execute": "guest-set-time", "arguments": arguments });
        self.request::<IgnoredAny>(&request, limit).map(drop)
    }

    /// Has the guest use the CPUs with these numbers; whether it did already. It may not have found all of them yet.
    pub(super) fn use_cpus(
        &mut self,
        numbers: &Range<u64>,
        limit: Duration,
    ) -> Result<bool, Unanswered> {
        let mut cpus: Vec<Cpu> = self.ask("guest-get-vcpus", limit)?;
        cpus.retain(|cpu| numbers.contains(&cpu.logical_id));
        let found = u64::try_from(cpus.len()).unwrap_or(u64::MAX);
        cpus.retain(|cpu| !cpu.online);
        if cpus.is_empty() {
            return Ok(found >= numbers.end - numbers.start);
        }
        let online = |cpu: &Cpu| json!({ "logical-id": cpu.logical_id, "online": true });
        let cpus: Vec<Value> = cpus.iter().map(online).collect();
        let request = json!({ "execute": "guest-set-vcpus", "arguments": { "vcpus": cpus } });
        self.request::<IgnoredAny>(&request, limit)?;
        Ok(false)
    }

    /// Has the guest use the memory that it has at these addresses; whether it did already. It may not have found any yet.
    pub(super) fn use_memory(
        &mut self,
        addresses: &Range<u64>,
        limit: Duration,
    ) -> Result<bool, Unanswered> {
        let BlockInfo { size } = self.ask("guest-get-memory-block-info", limit)?;
        let mut blocks: Vec<Block> = self.ask("guest-get-memory-blocks", limit)?;
        blocks.retain(|block| {
            let start = block.phys_index.checked_mul(size);
            start.is_some_and(|start| addresses.contains(&start))
        });
        let found = !blocks.is_empty();
        blocks.retain(|block| !block.online);
        if blocks.is_empty() {
            return Ok(found);
        }
        let online = |block: &Block| json!({ "phys-index": block.phys_index, "online": true });
        let blocks: Vec<Value> = blocks.iter().take(BLOCKS_MAX).map(online).collect();
        let arguments = json!({ "mem-blks": blocks });
        let request = json!({ "execute": "guest-set-memory-blocks", "arguments": arguments });
        self.request::<IgnoredAny>(&request, limit)?;
        Ok(false)
    }

    /// Starts a program in the guest and returns its process id. `input` is its standard input, in base64.
    pub(super) fn start_command(
        &mut self,
        program: &str,
        arguments: &[String],
        input: &str,
        limit: Duration,
    ) -> Result<i64, Unanswered> {
        let mut arguments = json!({ "path": program, "arg": arguments, "capture-output": true });
        if !input.is_empty() {
            arguments["input-data"] = input.into();
        }
        let request = json!({ "execute": "guest-exec", "arguments": arguments });
        Ok(self.request::<Started>(&request, limit)?.pid)
    }

    /// The state of a started command. The agent forgets the command once it has reported its exit.
    pub(super) fn command_status(
        &mut self,
        pid: i64,
        limit: Duration,
    ) -> Result<CommandStatus, Unanswered> {
        let request = json!({ "execute": "guest-exec-status", "arguments": { "pid": pid } });
        let bytes = ANSWER_BYTES + 2 * STRING_BYTES;
        self.request_within(
            &request,
            Bounds { bytes, skipped: SKIPPED_BYTES, ..Bounds::new(limit) },
        )
    }

    fn ask<T: DeserializeOwned>(
        &mut self,
        command: &str,
        limit: Duration,
    ) -> Result<T, Unanswered> {
        self.request(&json!({ "execute": command }), limit)
    }

    fn request<T: DeserializeOwned>(
        &mut self,
        request: &Value,
        limit: Duration,
    ) -> Result<T, Unanswered> {
        self.request_within(request, Bounds::new(limit))
    }

    fn request_within<T: DeserializeOwned>(
        &mut self,
        request: &Value,
        mut bounds: Bounds,
    ) -> Result<T, Unanswered> {
        self.heard = false;
        if !self.in_step || !self.rest.is_empty() {
            self.get_in_step(&mut bounds)?;
            if !self.holds {
                self.release(&mut bounds)?;
            }
        }
        self.exchange(request, &mut bounds)
    }

    /// Gives the guest file systems back that it still holds still: its agent may not have heard that this is over,
    /// from this process or from the one that the guest comes from.
    fn release(&mut self, bounds: &mut Bounds) -> Result<(), Unanswered> {
        match self.exchange::<String>(&json!({ "execute": "guest-fsfreeze-status" }), bounds) {
            Ok(state) if state == "frozen" => {
                let thaw = json!({ "execute": "guest-fsfreeze-thaw" });
                let thawed = self.exchange::<IgnoredAny>(&thaw, bounds);
                self.in_step &= thawed.is_ok();
                thawed.map(drop)
            }
            // It may not know the question.
            Ok(_) | Err(Unanswered::Refused(_)) => Ok(()),
            Err(Unanswered::Silent) => Err(Unanswered::Silent),
        }
    }

    fn exchange<T: DeserializeOwned>(
        &mut self,
        request: &Value,
        bounds: &mut Bounds,
    ) -> Result<T, Unanswered> {
        self.in_step = false;
        self.say(format!("{request}\n").as_bytes())?;
        let line = self.next_line(bounds)?;
        let answer: Answer<T> = serde_json::from_slice(&line).map_err(|_| Unanswered::Silent)?;
        self.in_step = true;
        match answer {
            Answer { value: Some(value), .. } => Ok(value),
            Answer { error: Some(Refusal { desc }), .. } => {
                let shown = desc.chars().filter(|letter| !letter.is_control()).take(200);
                Err(Unanswered::Refused(shown.collect()))
            }
            Answer { value: None, error: None } => Err(Unanswered::Silent),
        }
    }

    fn get_in_step(&mut self, bounds: &mut Bounds) -> Result<(), Unanswered> {
        let number = uuid::Uuid::new_v4().as_fields().0;
        let request =
            format!("{{\"execute\":\"guest-sync-delimited\",\"arguments\":{{\"id\":{number}}}}}\n");
        self.rest.clear();
        self.say(&[&[DELIMITER][..], request.as_bytes()].concat())?;
        loop {
            let line = self.next_line(bounds)?;
            let Some(at) = line.iter().rposition(|byte| *byte == DELIMITER) else { continue };
            let answer = serde_json::from_slice::<Answer<u32>>(&line[at + 1..]);
            if answer.is_ok_and(|answer| answer.value == Some(number)) {
                return Ok(());
            }
        }
    }

    /// A guest that reads nothing takes nothing more at last.
    fn say(&self, request: &[u8]) -> Result<(), Unanswered> {
        match self.line.send(request) == request.len() {
            true => Ok(()),
            false => Err(Unanswered::Silent),
        }
    }

    fn next_line(&mut self, bounds: &mut Bounds) -> Result<Vec<u8>, Unanswered> {
        let mut seen = 0;
        loop {
            if let Some(end) = self.rest[seen..].iter().position(|byte| *byte == b'\n') {
                let rest = self.rest.split_off(seen + end + 1);
                return Ok(std::mem::replace(&mut self.rest, rest));
            }
            seen = self.rest.len();
            let mut bytes = [0; 4096];
            let left = bounds.end.saturating_duration_since(Instant::now());
            let count = self.line.receive(&mut bytes, left);
            self.heard |= count > 0;
            if count == 0 {
                return Err(Unanswered::Silent);
            }
            bounds.admit(&bytes[..count], &mut self.rest).ok_or(Unanswered::Silent)?;
        }
    }
}

/// The addresses by which others may reach the guest, each once, in its own order.
fn told(interfaces: &[Interface]) -> Vec<InterfaceAddress> {
    let mut told: Vec<InterfaceAddress> = Vec::new();
    for interface in interfaces {
        for said in &interface.ip_addresses {
            let Some(address) = said.ip_address.parse::<IpAddr>().ok().filter(may_reach) else {
                continue;
            };
            let address = address.to_string();
            if told.len() < ADDRESSES_MAX && told.iter().all(|known| known.address != address) {
                let mac = proto_types::parse_mac(&interface.hardware_address)
                    .map(proto_types::format_mac);
                told.push(InterfaceAddress {
                    address,
                    prefix: u32::try_from(said.prefix).unwrap_or(0).min(128),
                    interface: interface
                        .name
                        .chars()
                        .filter(|it| !it.is_control())
                        .take(64)
                        .collect(),
                    mac: mac.unwrap_or_default(),
                });
            }
        }
    }
    told
}

fn may_reach(address: &IpAddr) -> bool {
    let link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(link_local || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::VecDeque;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(5);

    /// An agent that answers at once what it is told to, or nothing.
    struct Agent {
        answer: fn(&str) -> &'static str,
        asked: RefCell<Vec<String>>,
        /// The last request.
        said: RefCell<Value>,
        says: RefCell<VecDeque<u8>>,
    }

    impl Agent {
        fn talk(answer: fn(&str) -> &'static str) -> Talk<Self> {
            let (asked, said, says) = Default::default();
            Talk::new(Self { answer, asked, said, says })
        }
    }

    impl Line for Agent {
        fn send(&self, bytes: &[u8]) -> usize {
            let text = String::from_utf8_lossy(bytes).replace('\u{fffd}', "");
            let request: Value = serde_json::from_str(&text).unwrap();
            let command = request["execute"].as_str().unwrap();
            let answer = match (self.answer)(command) {
                "sync" => {
                    let number = request["arguments"]["id"].to_string();
                    let stray =
                        b"{\"error\": {\"class\": \"GenericError\", \"desc\": \"stray\"}}\n";
                    [&stray[..], &[DELIMITER], format!("{{\"return\": {number}}}\n").as_bytes()]
                        .concat()
                }
                answer => answer.as_bytes().to_vec(),
            };
            self.says.borrow_mut().extend(answer);
            self.asked.borrow_mut().push(command.trim_start_matches("guest-").to_owned());
            *self.said.borrow_mut() = request;
            bytes.len()
        }

        fn receive(&self, bytes: &mut [u8], _: Duration) -> usize {
            let mut says = self.says.borrow_mut();
            let count = bytes.len().min(says.len());
            bytes.iter_mut().zip(says.drain(..count)).for_each(|(to, from)| *to = from);
            count
        }
    }

    fn well(command: &str) -> &'static str {
        match command {
            "guest-sync-delimited" => "sync",
            "guest-fsfreeze-status" => "{\"return\": \"thawed\"}\n",
            "guest-fsfreeze-freeze" => "{\"return\": 2}\n",
            _ => "{\"return\": {}, \"id\": 7}\n",
        }
    }

    fn asked(talk: &Talk<Agent>) -> String {
        talk.line.asked.take().join(" ")
    }

    #[test]
    fn a_talk_begins_anew_after_an_answer_that_did_not_come() {
        let mut talk = Agent::talk(well);
        assert!(talk.lives(LIMIT) && talk.lives(LIMIT));
        assert_eq!(asked(&talk), "sync-delimited fsfreeze-status ping ping");
        talk.line.answer = |_| "";
        assert!(!talk.lives(LIMIT) && !talk.lives(LIMIT));
        assert_eq!(asked(&talk), "ping sync-delimited");
        // It was only slow: what it says late is a sign of life, and no answer to what is asked now.
        talk.line.says.borrow_mut().extend(b"{\"return\": {}}\n{\"return\"");
        assert!(talk.lives(LIMIT));
        talk.line.answer = well;
        assert!(talk.lives(LIMIT));
        assert_eq!(asked(&talk), "sync-delimited sync-delimited fsfreeze-status ping");
    }

    #[test]
    fn file_systems_that_nobody_thaws_any_more_are_thawed_first() {
        let mut talk = Agent::talk(well);
        assert_eq!(talk.freeze(LIMIT), Ok(true));
        assert_eq!(talk.thaw(LIMIT), Ok(()));
        assert_eq!(talk.thaw(LIMIT), Ok(()), "once is enough");
        assert_eq!(asked(&talk), "sync-delimited fsfreeze-freeze fsfreeze-thaw");
        assert_eq!(talk.freeze(LIMIT), Ok(true));
        talk.line.answer = |_| "";
        assert_eq!(talk.thaw(LIMIT), Err(Unanswered::Silent));
        assert!(!talk.is_in_step());
        talk.line.answer = |command| match command {
            "guest-fsfreeze-status" => "{\"return\": \"frozen\"}\n",
            _ => well(command),
        };
        asked(&talk);
        assert!(talk.lives(LIMIT) && talk.is_in_step());
        assert_eq!(asked(&talk), "sync-delimited fsfreeze-status fsfreeze-thaw ping");
    }

    #[test]
    fn a_command_is_started_with_its_arguments_and_input() {
        let mut talk = Agent::talk(|command| match command {
            "guest-exec" => "{\"return\": {\"pid\": 812}}\n",
            "guest-exec-status" => "{\"return\": {\"exited\": false}}\n",
            _ => well(command),
        });
        assert_eq!(talk.start_command("ls", &["a \"b\"".to_owned()], "aGk=", LIMIT), Ok(812));
        let arguments = json!({ "path": "ls", "arg": ["a \"b\""], "input-data": "aGk=", "capture-output": true });
        assert_eq!(talk.line.said.borrow()["arguments"], arguments);
        assert!(!talk.command_status(812, LIMIT).unwrap().exited);
        assert_eq!(talk.line.said.borrow()["arguments"], json!({ "pid": 812 }));
    }

    #[test]
    fn long_output_is_cut_and_the_exit_code_still_arrives() {
        let mut talk = Agent::talk(|command| match command {
            "guest-exec-status" => {
                let (out, err) = ("QUFB".repeat(1 << 20), "b2g=");
                let status =
                    json!({ "exited": true, "out-data": out, "err-data": err, "exitcode": 3 });
                format!("{}\n", json!({ "return": status })).leak()
            }
            _ => well(command),
        });
        let status = talk.command_status(1, LIMIT).unwrap();
        assert_eq!((status.exitcode, status.err_data.as_str()), (Some(3), "b2g="));
        assert!(status.out_data == "QUFB".repeat(STRING_BYTES / 4));
        assert!(talk.is_in_step());
    }

    #[test]
    fn a_shutdown_request_fails_only_if_it_is_refused() {
        let mut talk = Agent::talk(|command| match command {
            "guest-shutdown" => "",
            _ => well(command),
        });
        assert_eq!(talk.shut_down(LIMIT), Ok(()));
        assert_eq!(asked(&talk), "sync-delimited fsfreeze-status shutdown");
        talk.line.answer = |command| match command {
            "guest-shutdown" => "{\"error\": {\"desc\": \"disabled\"}}\n",
            _ => well(command),
        };
        assert_eq!(talk.shut_down(LIMIT), Err(Unanswered::Refused("disabled".into())));
    }

    #[test]
    fn a_guest_is_told_the_time() {
        let mut talk = Agent::talk(well);
        assert_eq!(talk.set_time(LIMIT), Ok(()));
        let told = talk.line.said.take()["arguments"]["time"].as_u64().unwrap();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos();
        assert!(now.abs_diff(told.into()) < LIMIT.as_nanos(), "{told}, and it is {now}");
    }

    #[test]
    fn an_agent_that_may_not_do_something_still_answers() {
        let mut talk = Agent::talk(|command| match command {
            "guest-sync-delimited" => "sync",
            _ => "{\"error\": {\"class\": \"CommandNotFound\", \"desc\": \"no\\u0007!\"}}\n",
        });
        assert!(talk.lives(LIMIT));
        assert_eq!(talk.freeze(LIMIT), Err(Unanswered::Refused("no!".into())));
        assert_eq!(talk.thaw(LIMIT), Err(Unanswered::Refused("no!".into())));
    }

    #[test]
    fn a_guest_uses_new_cpus_once_it_has_found_them() {
        let mut talk = Agent::talk(|command| match command {
            "guest-get-vcpus" => {
                "{\"return\": [{\"logical-id\": 0, \"online\": true, \"can-offline\": false}, \
                 {\"logical-id\": 1, \"online\": false, \"can-offline\": true}, \
                 {\"logical-id\": 2, \"online\": false}]}\n"
            }
            "guest-set-vcpus" => "{\"return\": 1}\n",
            _ => well(command),
        });
        assert!(talk.lives(LIMIT));
        asked(&talk);
        // One is offline because somebody there wants it so.
        assert_eq!(talk.use_cpus(&(2..4), LIMIT), Ok(false));
        assert_eq!(asked(&talk), "get-vcpus set-vcpus");
        let set = talk.line.said.take();
        let expected = json!([{ "logical-id": 2, "online": true }]);
        assert_eq!(set["arguments"]["vcpus"], expected);
        talk.line.answer = |command| match command {
            "guest-get-vcpus" => "{\"return\": [{\"logical-id\": 2, \"online\": true}]}\n",
            _ => well(command),
        };
        assert_eq!(talk.use_cpus(&(2..4), LIMIT), Ok(false), "it has not found the other yet");
        assert_eq!(talk.use_cpus(&(2..3), LIMIT), Ok(true));
        assert_eq!(asked(&talk), "get-vcpus get-vcpus");
    }

    #[test]
    fn a_guest_uses_memory_that_has_come() {
        let mut talk = Agent::talk(|command| match command {
            "guest-get-memory-block-info" => "{\"return\": {\"size\": 134217728}}\n",
            "guest-get-memory-blocks" => {
                "{\"return\": [{\"phys-index\": 0, \"online\": true, \"can-offline\": false}, \
                 {\"phys-index\": 1, \"online\": false}, {\"phys-index\": 32, \"online\": true}, \
                 {\"phys-index\": 33, \"online\": false, \"can-offline\": true}, \
                 {\"phys-index\": 18446744073709551615, \"online\": false}]}\n"
            }
            "guest-set-memory-blocks" => {
                "{\"return\": [{\"phys-index\": 33, \"response\": \"success\"}]}\n"
            }
            _ => well(command),
        });
        assert!(talk.lives(LIMIT));
        asked(&talk);
        let region = 4 << 30..5 << 30;
        assert_eq!(talk.use_memory(&region, LIMIT), Ok(false));
        assert_eq!(asked(&talk), "get-memory-block-info get-memory-blocks set-memory-blocks");
        // What is offline elsewhere somebody there wants so.
        let set = talk.line.said.take();
        assert_eq!(set["arguments"]["mem-blks"], json!([{ "phys-index": 33, "online": true }]));
        assert_eq!(talk.use_memory(&(4 << 30..(4 << 30) + 1), LIMIT), Ok(true));
        assert_eq!(talk.use_memory(&(8 << 30..9 << 30), LIMIT), Ok(false), "none has come yet");
    }

    #[test]
    fn hostile_answers_are_bounded_and_come_to_nothing() {
        const NESTED: &str = "[[[[[[[[[[[[[[[[";
        for rubbish in ["\n", "{}\n", "null\n", "{\"return\": [1]}\n", "\u{0}\u{ff}\n", NESTED] {
            let mut talk = Agent::talk(well);
            assert!(talk.lives(LIMIT));
            talk.line.says.borrow_mut().extend(rubbish.repeat(100_000).bytes());
            assert_eq!(talk.addresses(LIMIT), Err(Unanswered::Silent), "{rubbish:?}");
            assert!(talk.rest.len() <= ANSWER_BYTES);
        }
        let deep = format!("{{\"return\": {}\n", "[".repeat(500_000));
        let mut talk = Agent::talk(well);
        assert!(talk.lives(LIMIT));
        talk.line.says.borrow_mut().extend(deep.bytes());
        assert_eq!(talk.addresses(LIMIT), Err(Unanswered::Silent));
    }

    #[test]
    fn a_guests_own_affairs_are_no_addresses() {
        let mut talk = Agent::talk(|command| match command {
            "guest-network-get-interfaces" => {
                "{\"return\": [{\"name\": \"lo\", \"ip-addresses\": [{\"ip-address-type\": \"ipv4\", \
                 \"ip-address\": \"127.0.0.1\", \"prefix\": 8}, {\"ip-address\": \"::1\"}]}, \
                 {\"name\": \"ifb0\", \"hardware-address\": \"66:84:21:9f:db:5c\"}, \
                 {\"name\": \"eth0\", \"ip-addresses\": [{\"ip-address\": \"10.0.0.5\", \"prefix\": 24}, \
                 {\"ip-address\": \"fe80::1\"}, {\"ip-address\": \"fd00::5\"}, {\"ip-address\": \"10.0.0.5\"}, \
                 {\"ip-address\": \"169.254.3.4\"}, {\"ip-address\": \"; reboot\"}], \"statistics\": {\"rx\": 7}}]}\n"
            }
            _ => well(command),
        });
        let found = talk.addresses(LIMIT).unwrap();
        let shown =
            |it: &InterfaceAddress| format!("{} {}/{}", it.interface, it.address, it.prefix);
        assert_eq!(
            found.iter().map(shown).collect::<Vec<_>>(),
            ["eth0 10.0.0.5/24", "eth0 fd00::5/0"]
        );
        let address = |last: u8| Address { ip_address: format!("10.0.0.{last}"), prefix: 8 };
        let ip_addresses = (0..=255).map(address).collect();
        let many =
            [Interface { name: String::new(), hardware_address: String::new(), ip_addresses }];
        assert_eq!(told(&many).len(), ADDRESSES_MAX);
    }
}
