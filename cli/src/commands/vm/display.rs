//! `clusterctl vm screenshot` and `vm send-keys`.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::PossibleValuesParser as Words;
use proto::v1::displays_client::DisplaysClient;
use proto::{KeyboardLayout, v1};
use serde_json::json;

use super::name_of;
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::{input, output};

/// More than the largest screen takes if it does not compress.
const SCREENSHOT_BYTES_MAX: usize = 32 << 20;
/// The longest text takes minutes to type.
const TYPING_LIMIT: Duration = Duration::from_secs(3600);

#[derive(Debug, clap::Args)]
pub(crate) struct Screenshot {
    /// Name or numeric ID of the VM
    vm: String,
    /// PNG file to write or replace, or `-` for standard output [default: NAME.png]
    file: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct SendKeys {
    /// Name or numeric ID of the VM
    vm: String,
    /// Keys or combinations to press in order, such as enter or ctrl-alt-delete
    #[arg(value_name = "KEY", required_unless_present_any = ["text", "text_file"])]
    keys: Vec<String>,
    /// Text to type before the keys
    #[arg(long, allow_hyphen_values = true, conflicts_with = "text_file")]
    text: Option<String>,
    /// Type the text of this file, with its line breaks; `-` is standard input
    #[arg(long, value_name = "FILE")]
    text_file: Option<PathBuf>,
    /// Keyboard layout that the guest uses now [default: `keyboard` in the VM's document, else us]
    #[arg(long, value_name = "LAYOUT", value_parser = Words::new(KeyboardLayout::WORDS))]
    keyboard: Option<String>,
}

pub(super) async fn screenshot(session: &Session, args: Screenshot) -> Result<(), Failure> {
    let vm = name_of(session, args.vm).await?;
    let what = format!("take a screenshot of vm {vm}");
    let path = args.file.unwrap_or_else(|| PathBuf::from(format!("{vm}.png")));
    let to_stdout = path.as_os_str() == "-";
    if to_stdout && std::io::stdout().is_terminal() {
        return Err(Failure::new(Exit::Usage, format!("cannot {what}"))
            .why("standard output is a terminal")
            .remedy("redirect it, or name a file"));
    }
    let mut client = DisplaysClient::new(session.channel.clone())
        .max_decoding_message_size(SCREENSHOT_BYTES_MAX);
    let request = v1::ScreenshotRequest { vm: vm.clone() };
    let v1::ScreenshotResponse { png, width, height } =
        session.call(&what, client.screenshot(request)).await?;
    if to_stdout {
        return output::bytes(&png);
    }
    std::fs::write(&path, png).map_err(|error| Failure::file("write", &path, &error))?;
    let done =
        json!({ "vm": vm, "file": path.to_string_lossy(), "width": width, "height": height });
    output::print(session.global.output, &done, |_| {
        format!("screen of vm {vm} saved to {} ({width}x{height})", path.display())
    })
}

pub(super) async fn send_keys(session: &Session, args: SendKeys) -> Result<(), Failure> {
    let SendKeys { vm, keys, text, text_file, keyboard } = args;
    let keyboard = keyboard.unwrap_or_default();
    let text = match text_file {
        Some(path) => input::text(&path, input::KEY_MAX)?,
        None => text.unwrap_or_default(),
    };
    let what = format!("send keys to vm {vm}");
    let mut client = DisplaysClient::new(session.channel.clone());
    let request = v1::SendKeysRequest { vm: vm.clone(), keys, text, keyboard: keyboard.clone() };
    let limit = session.global.timeout.unwrap_or(TYPING_LIMIT);
    if session.call_within(limit, &what, client.send_keys(request)).await?.keyboard != keyboard {
        return Err(Failure::new(Exit::Failed, format!("vm {vm} got keys of the US layout"))
            .why("the node runs an older version, which ignores --keyboard")
            .remedy("check the VM's screen, and upgrade the node"));
    }
    output::print(session.global.output, &json!({ "vm": vm }), |_| format!("keys sent to vm {vm}"))
}
