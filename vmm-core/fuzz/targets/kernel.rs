//! A kernel or a firmware image that is damaged, or made to do damage.

#![no_main]

#[allow(dead_code)]
#[path = "../../tests/flat/elf.rs"]
mod elf;
#[allow(dead_code)]
mod file;
#[allow(dead_code)]
mod number;

use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use number::{Number, Patch};
use vmm_core::boot::{BootRegisters, BootSource};
use vmm_core::machine::VcpuCount;
use vmm_core::memory;

const MEMORY_BYTES: u64 = 2 << 20;

#[derive(Debug, Arbitrary)]
struct Input {
    kind: Kind,
    /// Of an image that boots.
    patches: Vec<Patch>,
    /// Bytes of the files; of the image, if it is cut off or made longer.
    length: Option<Number>,
    initrd: Option<Number>,
    /// Its text, and how often that is there.
    cmdline: (String, u8),
    /// Those that it has, and how many more it may get.
    vcpus: (u8, u8),
}

#[derive(Debug, Clone, Copy, Arbitrary)]
enum Kind {
    BzImage,
    Elf,
    Firmware,
}

fuzz_target!(|input: Input| {
    // Where its headers are.
    let (mut image, headers) = match input.kind {
        Kind::BzImage => (bzimage(), 0x1f0..0x2f0),
        Kind::Elf => (elf::kernel(&[0xf4; 64]), 0..0x300),
        Kind::Firmware => (vec![0xf4; 4096], 0..1),
    };
    input.patches.into_iter().for_each(|patch| patch.apply(&mut image[headers.clone()]));
    let sized = |bytes: &[u8], length: Option<Number>| {
        let file = file::holding(bytes);
        // Larger than memory, and than a firmware may be.
        length.inspect(|length| file.set_len(length.get() % (17 << 20)).unwrap());
        file
    };
    let kernel = sized(&image, input.length);
    let source = match input.kind {
        Kind::Firmware => BootSource::Firmware(kernel),
        Kind::BzImage | Kind::Elf => BootSource::Linux {
            kernel,
            initrd: input.initrd.map(|length| sized(&[], Some(length))),
            cmdline: input.cmdline.0.repeat(input.cmdline.1.into()),
        },
    };
    let Ok(firmware_bytes) = source.firmware_bytes() else { return };
    let memory = memory::create(MEMORY_BYTES, firmware_bytes).unwrap();
    let (present, more) = (input.vcpus.0 % 4 + 1, input.vcpus.1 % 4);
    match source.load(&memory, VcpuCount::new(present, present + more)) {
        Ok(BootRegisters::Long { entry, .. }) => assert!(entry < MEMORY_BYTES),
        Ok(BootRegisters::Protected { entry, .. }) => assert!(u64::from(entry) < MEMORY_BYTES),
        Ok(BootRegisters::ResetVector) | Err(_) => {}
    }
});

/// The fields of the kernel's Documentation/arch/x86/boot.rst that a loader looks at.
fn bzimage() -> Vec<u8> {
    let mut image = vec![0; 8192];
    let mut put = |at, bytes: &[u8]| elf::put(&mut image, at, bytes);
    put(0x1f1, &[1]); // setup_sects
    put(0x1fe, b"\x55\xaa\xeb\x6aHdrS\x0f\x02"); // boot_flag, jump, header, version
    put(0x211, &[1]); // loadflags
    put(0x22c, &0x7fff_ffff_u32.to_le_bytes()); // initrd_addr_max
    put(0x236, &[1]); // xloadflags
    put(0x238, &2047_u32.to_le_bytes()); // cmdline_size
    put(0x258, &(1_u64 << 20).to_le_bytes()); // pref_address
    put(0x260, &(64_u32 << 10).to_le_bytes()); // init_size
    image
}
