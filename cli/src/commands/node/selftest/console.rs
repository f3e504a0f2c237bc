//! Commands to the guest over its serial console. The other end is `deploy/guest/selftest-init`.

use std::time::Duration;

use proto::v1;
use proto::v1::vms_client::VmsClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::connect::Session;
use crate::failure::Failure;

/// Output that is kept while waiting for an answer.
const KEPT_BYTES: usize = 16 << 10;
const SHOWN_LINES: usize = 10;

#[derive(Debug)]
pub(super) struct Console {
    input: mpsc::Sender<v1::ConsoleInput>,
    output: Streaming<v1::ConsoleOutput>,
    printed: Vec<u8>,
}

impl Console {
    /// A console ends with its VM process, so each migration needs a new one.
    pub(super) async fn attach(session: &Session, vm: &str) -> Result<Self, Failure> {
        let (input, typed) = mpsc::channel(4);
        // The channel is new, so it has room.
        let _ = input.try_send(v1::ConsoleInput { vm: vm.to_owned(), data: Vec::new() });
        let mut vms = VmsClient::new(session.channel.clone());
        let what = format!("attach to the console of vm {vm}");
        let output = session.call(&what, vms.console(ReceiverStream::new(typed))).await?;
        Ok(Self { input, output, printed: Vec::new() })
    }

    /// `number` must be new for this guest, because a console starts with earlier output.
    pub(super) async fn send(&mut self, number: u32, command: &str) {
        let data = format!("{number} {command}\n").into_bytes();
        // If the call has ended, the output says why.
        let _ = self.input.send(v1::ConsoleInput { vm: String::new(), data }).await;
    }

    /// The result of command `number`, or why there is none.
    pub(super) async fn answer(&mut self, number: u32, limit: Duration) -> Result<String, String> {
        let deadline = tokio::time::Instant::now() + limit;
        let why = loop {
            let text = String::from_utf8_lossy(&self.printed).into_owned();
            if let Some(answer) = find_answer(&text, number) {
                return answer;
            }
            if text.contains("Kernel panic") {
                break "the guest's kernel panicked".to_owned();
            }
            self.printed.drain(..self.printed.len().saturating_sub(KEPT_BYTES));
            match tokio::time::timeout_at(deadline, self.output.message()).await {
                Ok(Ok(Some(message))) => self.printed.extend(message.data),
                Ok(Ok(None)) => break "the VM has ended".to_owned(),
                Ok(Err(status)) => break format!("the console failed: {}", status.message()),
                Err(_) => break format!("the guest did not answer within {} s", limit.as_secs()),
            }
        };
        let text = String::from_utf8_lossy(&self.printed);
        let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
        match lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n").as_str() {
            "" => Err(format!("{why}; its console is empty")),
            tail => Err(format!("{why}; its console ends with:\n{tail}")),
        }
    }
}

fn find_answer(printed: &str, number: u32) -> Option<Result<String, String>> {
    let (_, rest) = printed.split_once(format!("selftest {number} ").as_str())?;
    let line = rest.split_once('\n')?.0.trim_end();
    let (status, text) = line.split_once(' ').unwrap_or((line, ""));
    Some(if status == "ok" { Ok(text.to_owned()) } else { Err(text.to_owned()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_line_with_the_number_is_an_answer() {
        let printed = "selftest 0 ok\r\n[ 1.5] selftest 12 failed no lease\r\nselftest 1 ok 10";
        assert_eq!(find_answer(printed, 0), Some(Ok(String::new())));
        assert_eq!(find_answer(printed, 12), Some(Err("no lease".to_owned())));
        assert_eq!(find_answer(printed, 1), None);
        assert_eq!(find_answer(&format!("{printed}48\r\n"), 1), Some(Ok("1048".to_owned())));
    }
}
