//! The guest's serial line on the terminal, also when the guest moves to a new machine.

use std::io::{Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use vmm_core::legacy::serial::SerialLine;
use vmm_core::machine::Machine;

/// A text that the guest is to print, and whether it has.
pub(crate) struct Awaited {
    text: String,
    printed: AtomicBool,
}

impl Awaited {
    pub(crate) fn new(text: Option<&String>) -> Option<Arc<Self>> {
        let text = text?.clone();
        Some(Arc::new(Self { text, printed: AtomicBool::new(false) }))
    }

    pub(crate) fn is_printed(&self) -> bool {
        self.printed.load(Ordering::Relaxed)
    }

    fn look(&self, printed: &str) {
        if printed.contains(&self.text) {
            self.printed.store(true, Ordering::Relaxed);
        }
    }
}

/// Prints what the guest prints, looks for what is awaited, and types what is typed here.
pub(crate) struct Terminal {
    awaited: Vec<Arc<Awaited>>,
    /// Where input goes. `None` between two machines, when it waits in the pipe.
    input: Arc<Mutex<Option<SerialLine>>>,
    /// The flag that ends the printing thread, which returns its unfinished line.
    printer: Option<(Arc<AtomicBool>, JoinHandle<String>)>,
    line: String,
}

impl Terminal {
    pub(crate) fn new(awaited: Vec<Arc<Awaited>>) -> Self {
        let input: Arc<Mutex<Option<SerialLine>>> = Arc::default();
        let serial = Arc::clone(&input);
        std::thread::spawn(move || {
            let mut buffer = [0; 256];
            while let Ok(count @ 1..) = std::io::stdin().read(&mut buffer) {
                let typed = || {
                    let serial = serial.lock().unwrap();
                    serial.as_ref().map(|serial| serial.type_input(&buffer[..count])).is_some()
                };
                while !typed() {
                    std::thread::sleep(Duration::from_millis(10));
                }
            }
        });
        Self { awaited, input, printer: None, line: String::new() }
    }

    pub(crate) fn connect(&mut self, machine: &Machine) {
        *self.input.lock().unwrap() = Some(machine.serial().clone());
        let output = machine.serial().output().clone();
        let (awaited, mut line) = (self.awaited.clone(), std::mem::take(&mut self.line));
        let over = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&over);
        let printer = std::thread::spawn(move || {
            let mut offset = 0;
            loop {
                let is_over = flag.load(Ordering::Acquire);
                let patience = Duration::from_millis(if is_over { 0 } else { 100 });
                let chunk = output.wait(offset, 65536, patience);
                offset = chunk.next_offset();
                line.push_str(&String::from_utf8_lossy(&chunk.bytes));
                awaited.iter().for_each(|awaited| awaited.look(&line));
                line.drain(..line.rfind('\n').map_or(0, |end| end + 1));
                let mut stdout = std::io::stdout();
                let written = stdout.write_all(&chunk.bytes).and_then(|()| stdout.flush());
                if written.is_err() || (is_over && chunk.bytes.is_empty()) {
                    return line;
                }
            }
        });
        self.printer = Some((over, printer));
    }

    /// Prints the rest of a paused machine's output, and lets go of it.
    pub(crate) fn disconnect(&mut self) {
        *self.input.lock().unwrap() = None;
        if let Some((over, printer)) = self.printer.take() {
            over.store(true, Ordering::Release);
            self.line = printer.join().unwrap_or_default();
        }
    }
}
