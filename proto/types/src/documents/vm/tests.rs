use super::*;
use crate::parse_mac;

const WEB: &str = "name = \"web\"\ncpus = 2\nmemory = \"512MiB\"\n[boot]\nkernel = \"shared/vmlinuz\"\n[[disks]]\nimage = \"shared/web.raw\"\nsize = \"1GiB\"\n";

#[test]
fn a_document_becomes_a_spec() {
    let spec = VmSpec::parse(WEB).unwrap();
    assert_eq!((spec.cpus, spec.memory.0, spec.disks.len()), (2, 512 << 20, 1));
    assert!(!spec.ha.enabled);
}

#[test]
fn a_vm_has_room_for_more_vcpus_than_it_begins_with() {
    for (cpus, room) in [("cpus = 2", 8), ("cpus = 12", 12), ("cpus = 2\ncpus_max = 4", 4)] {
        let spec = VmSpec::parse(&WEB.replace("cpus = 2", cpus)).unwrap();
        assert_eq!(spec.cpus_room(), room, "{cpus}");
    }
}

#[test]
fn a_network_card_has_a_queue_for_each_vcpu() {
    for (cpus, queues, expected) in
        [(2, "", 2), (64, "", 8), (2, "queues = 1", 1), (1, "queues = 8", 8)]
    {
        let nic = format!("[[nics]]\nnetwork = \"lan\"\n{queues}\n");
        let text = WEB.replace("cpus = 2", &format!("cpus = {cpus}")) + &nic;
        let spec = VmSpec::parse(&text).unwrap();
        assert_eq!(spec.queues_of(&spec.nics[0]), expected, "{cpus} vCPUs, {queues:?}");
    }
}

#[test]
fn a_vm_boots_its_first_disk_unless_told_otherwise() {
    let disk = "name = \"a\"\nmemory = \"64MiB\"\n[[disks]]\nimage = \"p/a\"\n";
    assert_eq!(VmSpec::parse(disk).unwrap().boot, BootSpec::default());
    let uefi = VmSpec::parse(&format!("{disk}[boot]\nuefi = true\n")).unwrap();
    assert_eq!(uefi.boot, BootSpec { uefi: true, ..BootSpec::default() });
    assert_eq!(uefi.uefi_variables().as_deref(), Some("p/a.efivars"));
    assert_eq!(VmSpec::parse(disk).unwrap().uefi_variables(), None);
    let none = disk.split("[[").next().unwrap();
    let error = VmSpec::parse(none).unwrap_err().to_string();
    assert!(error.contains("nothing to boot"), "{error}");
    let disc = VmSpec::parse(&format!("{none}cdroms = [\"p/live.iso\"]\n")).unwrap();
    assert_eq!(disc.cdroms, ["p/live.iso"]);
    let line = format!("{none}[boot]\ncmdline = \"quiet\"\n[[disks]]\nimage = \"p/a\"\n");
    let error = VmSpec::parse(&line).unwrap_err().to_string();
    assert!(error.contains("line 4") && error.contains("`cmdline` needs `kernel`"), "{error}");
}

#[test]
fn an_unknown_key_names_its_line() {
    let error = VmSpec::parse(&WEB.replace("cpus", "cpuss")).unwrap_err().to_string();
    assert!(error.contains("cpuss") && error.contains("line 2"), "{error}");
}

#[test]
fn a_number_as_the_cpu_model_is_told_from_the_number_of_cpus() {
    let error = VmSpec::parse(&WEB.replace("cpus = 2", "cpu = 2")).unwrap_err().to_string();
    assert!(error.contains("write `cpus = 2`") && error.contains("line 2"), "{error}");
    let error = VmSpec::parse(&WEB.replace("cpus = 2", "cpu = \"fast\"")).unwrap_err();
    assert!(error.to_string().contains("`baseline`, `host`, `x86-64-v2`"), "{error}");
    for (word, model) in [("baseline", CpuModel::Baseline), ("host", CpuModel::Host)] {
        let spec = VmSpec::parse(&WEB.replace("cpus = 2", &format!("cpu = \"{word}\"")));
        assert_eq!(spec.unwrap().cpu, model);
    }
}

#[test]
fn nonsense_is_refused_with_its_reason() {
    let cases = [
        ("cpus = 2", "cpus = 0", "line 2, column 8: `cpus` is refused: 1 to 64"),
        ("cpus = 2", "cpus = 65", "line 2, column 8: `cpus` is refused: 1 to 64"),
        ("cpus = 2", "cpus_max = 65", "line 2, column 12: `cpus_max` is refused: 1 to 64"),
        ("cpus = 2", "cpus_max = 2\ncpus = 3", "line 2, column 12: `cpus_max` is 2, less than"),
        ("512MiB", "32MiB", "at least 64MiB"),
        ("512MiB", "512MB", "is not a size"),
        (
            "[boot]",
            "memory_max = \"256MiB\"\n[boot]",
            "line 4, column 14: `memory_max` is less than",
        ),
        ("[boot]", "[boot]\nfirmware = \"shared/bios\"", "either `kernel` or `firmware`"),
        ("[boot]", "[boot]\nuefi = true", "line 5, column 8: `uefi` boots from the VM's disk"),
        ("shared/web.raw", "shared/../web.raw", "pool/name"),
        ("shared/web.raw", "web.raw", "pool/name"),
        ("1GiB", "100", "multiple of 512"),
        ("size = \"1GiB\"", "iops = 9", "line 8, column 8: `iops` is refused: at least 10"),
        ("size = \"1GiB\"", "bandwidth = \"64KiB\"", "at least 1MiB"),
        ("cpus = 2", "cdroms = [\"live.iso\"]", "line 2, column 10: `cdroms` is refused"),
        ("[boot]", "[ha]\nready = \"db\"\n[boot]", "neither guest-agent nor ADDRESS:PORT"),
        ("\"web\"", "\"We b\"", "not a valid name"),
    ];
    for (from, to, expected) in cases {
        let error = VmSpec::parse(&WEB.replace(from, to)).unwrap_err().to_string();
        assert!(error.contains(expected), "{to}: {error}");
    }
}

#[test]
fn macs_are_unicast() {
    assert_eq!(parse_mac("52:54:00:12:34:56"), Some([0x52, 0x54, 0, 0x12, 0x34, 0x56]));
    for bad in
        ["", "52:54:00:12:34", "52:54:00:12:34:56:78", "53:54:00:12:34:56", "5:54:00:12:34:56"]
    {
        assert_eq!(parse_mac(bad), None, "{bad}");
    }
}
