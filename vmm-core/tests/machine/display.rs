//! The graphical console with a guest behind it.

use vmm_core::machine::Machine;
use vmm_core::pc::PcConfig;
use vmm_core::rfb;

use super::*;

fn dispi(a: &mut CodeAssembler, index: u32, value: u32) -> Result<(), IcedError> {
    for (port, word) in [(0x1ce_u32, index), (0x1cf, value)] {
        a.mov(dx, port)?;
        a.mov(ax, word)?;
        a.out(dx, ax)?;
    }
    Ok(())
}

#[test]
fn a_guest_draws_through_banks_and_reads_typed_keys() {
    let Some(kvm) = kvm() else { return };
    let image = image(|a| {
        out8(a, 0x3c0, 0x20)?;
        // 512x256 with 32 bits: a bank has 32 rows.
        for (index, value) in [(3, 32), (1, 512), (2, 256), (4, 1)] {
            dispi(a, index, value)?;
        }
        // In each bank the first write exits, and the second goes to the memory that it has mapped.
        for bank in [1_u32, 2] {
            dispi(a, 5, bank)?;
            a.mov(dword_ptr(0xa0000), 0x10 + bank)?;
            a.mov(dword_ptr(0xa1000), 0x20 + bank)?;
        }
        print(a, b'>')?;
        let mut poll = a.create_label();
        a.set_label(&mut poll)?;
        a.mov(dx, 0x64)?;
        a.in_(al, dx)?;
        a.test(al, 1)?;
        a.jz(poll)?;
        a.mov(dx, 0x60)?;
        a.in_(al, dx)?;
        print_al(a)?;
        a.jmp(poll)
    });
    let mut pc = PcConfig::default();
    pc.display = true;
    let (machine, events) = Machine::create_pc(&kvm, flat::config(&image), pc).unwrap();
    let guest = Flat { machine, events };
    guest.machine.start_dirty_tracking().unwrap();
    guest.machine.resume().unwrap();
    guest.wait_printed(1);

    let display = guest.machine.display().unwrap();
    let frame = display.screenshot();
    assert_eq!((frame.width, frame.height), (512, 256));
    let first_pixels = [32, 34, 64, 66].map(|row: usize| frame.pixels[512 * row]);
    assert_eq!(first_pixels, [0x11, 0x21, 0x12, 0x22]);
    // Written through a mapping that no longer exists.
    let dirty = guest.machine.take_dirty().unwrap();
    let page = (vmm_core::pc::layout::VIDEO_RAM_HOME + 0x1_1000) / 4096;
    assert!(dirty.runs().any(|run| (run.first..run.end()).contains(&page)));

    display.send_keys(&rfb::chords_of_text("A").unwrap(), rfb::HOLD, &|| false).unwrap();
    assert_eq!(guest.wait_printed(5), b">\x2a\x1e\x9e\xaa");
}
