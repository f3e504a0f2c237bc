//! The xHCI controller and its tablet against `qemu-xhci` and `usb-tablet`.

use super::*;
use crate::compare::{Known, Random, compare};
use crate::guest::Hardware;

const STALL: &str = "we report the stage that stalled; QEMU reports the setup stage";
const TEARDOWN: &str = "we clear it, as xHCI §4.6.6 and §4.6.11 ask; QEMU keeps it";

#[rustfmt::skip]
const KNOWN: &[Known] = &[
    ("HCSPARAMS1", 0x7_ffff, "16 slots and one interrupter"),
    ("HCCPARAMS1", 0x0208_7000, "no streams, and the extended capabilities are elsewhere"),
    ("IMOD at power-on", 4000, "the default of xHCI §5.5.2.2; QEMU has 0"),
    ("USBSTS", 0x10, "QEMU never reports a port change here"),
    ("CRCR", u32::MAX, "it reads as 0 but for the running bit (xHCI §5.4.5); QEMU shows the address instead"),
    ("event pointer after a stall", u32::MAX, STALL),
    ("event status after a stall", 0xff_ffff, STALL),
    ("event pointer of a stopped command ring", u32::MAX, "it is the next command; QEMU gives 0"),
    ("event control for a disabled slot", 0xff00_0000, "it names the slot; QEMU gives 0"),
    ("context entries after a teardown", 0x1000_0000, TEARDOWN),
    ("slot state after a teardown", 1, TEARDOWN),
];

const DISABLE_SLOT: u32 = 10 << 10;
const EVALUATE_CONTEXT: u32 = 13 << 10;
const RESET_ENDPOINT: u32 = 14 << 10;
const RESET_DEVICE: u32 = 17 << 10;
const RESERVED_COMMAND: u32 = 31 << 10;

const DNCTRL: Reg = mmio("DNCTRL", bar(0) + 0x54);
const IMOD: Reg = mmio("IMOD", bar(0) + 0x1024);
const FIXED: [Reg; 8] = [
    mmio("CAPLENGTH", bar(0)),
    mmio("HCSPARAMS1", bar(0) + 0x04),
    mmio("HCSPARAMS2", bar(0) + 0x08),
    mmio("HCSPARAMS3", bar(0) + 0x0c),
    mmio("HCCPARAMS1", bar(0) + 0x10),
    mmio("DBOFF", bar(0) + 0x14),
    mmio("RTSOFF", bar(0) + 0x18),
    mmio("PAGESIZE", bar(0) + 0x48),
];

/// Reads a descriptor, the status or the configuration into one buffer or two, which may be too long.
fn request(driver: &mut Driver<'_>, random: &mut Random) {
    let [request, value] = random.pick(&[[6, 0x100], [6, 0x200], [6, 0x300], [0, 0], [8, 0]]);
    let first = random.pick(&[2, 4, 8, 18, 34, 64]);
    let parts = if random.flip() { vec![first] } else { vec![first, 1 + random.below(200)] };
    let mut trbs = control_transfer(0x80, request, value, &parts);
    trbs[0][3] |= bit_if(random.flip(), ON_COMPLETION);
    driver.transfer(&trbs, "");
    driver.guest.note("the first two bytes", driver.guest.word(BUFFER) & 0xffff);
}

fn stall(driver: &mut Driver<'_>) {
    let endpoint = SLOT_1 | (CONTROL << 16);
    driver.transfer(&control_transfer(0xc0, 0x55, 0, &[8]), "after a stall");
    driver.see_contexts("");
    let next = driver.control.pointer();
    driver.command(next, SET_DEQUEUE | endpoint, "while halted");
    driver.command(0, RESET_ENDPOINT | endpoint, "");
    driver.command(next, SET_DEQUEUE | endpoint, "");
    driver.see_contexts("");
    driver.guest.note("dequeue pointer", driver.guest.word(OUTPUT + 40));
}

fn suspend_and_resume(driver: &mut Driver<'_>) {
    const WRITE_LINK_STATE: u32 = 1 << 16;
    let (guest, portsc) = (driver.guest, driver.portsc());
    for bits in [WRITE_LINK_STATE | (3 << 5), WRITE_LINK_STATE, 1 << 22] {
        guest.step(format!("PORTSC = {bits:#x}"));
        guest.set(portsc, POWERED | bits);
        guest.see(portsc);
        driver.handle("");
    }
}

fn stop_commands(driver: &mut Driver<'_>) {
    driver.command(0, RESERVED_COMMAND, "");
    driver.guest.step("stop the command ring");
    driver.guest.see(CRCR);
    set_wide(driver.guest, CRCR, 2);
    driver.handle("of a stopped command ring");
}

fn enumerate_again(driver: &mut Driver<'_>, random: &mut Random) {
    let teardown = random.pick(&[RESET_DEVICE, CONFIGURE_ENDPOINT | (1 << 9)]);
    driver.command(0, teardown | SLOT_1, "");
    driver.see_contexts("after a teardown");
    driver.command(0, DISABLE_SLOT | SLOT_1, "");
    driver.enumerate(random.flip());
}

#[test]
fn the_xhci_controller_matches_qemu() {
    compare(Hardware::Xhci, KNOWN, |guest, random| {
        guest.enable_pci();
        for register in FIXED.into_iter().chain([USBCMD, USBSTS, IMAN, IMOD]) {
            guest.see_when(register, "at power-on");
        }
        let driver = &mut Driver::start(guest);
        for register in [USBCMD, USBSTS, CONFIG, DCBAAP, ERSTSZ, ERSTBA, driver.portsc()] {
            guest.see(register);
        }
        driver.enumerate(random.flip());
        for _ in 0..80 {
            match random.below(14) {
                0 => stall(driver),
                1 => suspend_and_resume(driver),
                2 => stop_commands(driver),
                3 => enumerate_again(driver, random),
                4 => {
                    guest.step("cancel a transfer that waits for a report");
                    driver.ask_for_report();
                    driver.handle("");
                    driver.cancel_reports();
                    guest.note("dequeue pointer", guest.word(OUTPUT + 104));
                }
                5 => {
                    guest.put(INPUT, &[0, 2]);
                    guest.put(INPUT + 68, &[(8 << random.below(4)) << 16]);
                    driver.command(INPUT, EVALUATE_CONTEXT | SLOT_1, "");
                    driver.see_contexts("");
                }
                6 => {
                    let kind = random.pick(&[DISABLE_SLOT, RESET_DEVICE, EVALUATE_CONTEXT]);
                    driver.command(INPUT, kind | (5 << 24), "for a disabled slot");
                }
                7 => {
                    let (register, value) = (random.pick(&[DNCTRL, IMOD]), random.word());
                    guest.step(format!("{register:x?} = {value:#x}"));
                    guest.set(register, value);
                    guest.see(register);
                }
                _ => request(driver, random),
            }
        }
    });
}
