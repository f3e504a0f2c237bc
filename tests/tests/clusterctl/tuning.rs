//! CPU topology, pinning, NUMA and huge pages, from a document to the VM's jailed process.

use std::fs;

use nix::unistd::Pid;

use super::machines::Machines;
use super::rig::wait;

fn create(machines: &Machines, keys: &str) {
    let document = format!("name = 'web'\nos = 'linux'\nboot.firmware = 'shared/idle.bin'\n{keys}");
    machines.node("n1").write("vm.toml", document.as_bytes());
    machines.ctl("vm create vm.toml --node n1").good();
}

fn field(status: &str, name: &str) -> String {
    status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim().to_owned()
}

/// The host CPUs of each vCPU thread.
fn cpus_of_vcpus(process: Pid) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{process}/task")).unwrap().flatten();
    let all = threads.filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok());
    let vcpus = all.filter(|status| field(status, "Name:").starts_with("vcpu"));
    vcpus.map(|status| field(&status, "Cpus_allowed_list:")).collect()
}

#[test]
fn pins_and_numa_bindings_hold_after_a_migration() {
    let Some(machines) = Machines::up() else { return };
    let allowed = field(&fs::read_to_string("/proc/self/status").unwrap(), "Cpus_allowed_list:");
    let cpu = allowed.rsplit([',', '-']).next().unwrap();
    // Three cores in a socket leave a gap in the APIC IDs.
    let (numa, pins) = ("{ nodes = 2, host_nodes = [0, 0] }", [cpu; 6].join(", "));
    create(&machines, &format!("memory = '64MiB'\ncpus = 6\nnuma = {numa}\ncpu_pins = [{pins}]"));
    let check = |node: &str| {
        machines.wait_runs("web", |at| at == node);
        let (_, process) = machines.processes("web")[0];
        wait("all vCPUs are pinned", || cpus_of_vcpus(process) == [cpu; 6]);
        let maps = fs::read_to_string(format!("/proc/{process}/numa_maps")).unwrap();
        assert!(maps.contains(" bind:0"), "{maps}");
    };
    machines.ctl("vm start web").good();
    check("n1");
    let refused = machines.ctl("vm migrate web n2 --post-copy");
    assert_ne!(refused.exit, Some(0), "{refused:?}");
    assert!(refused.stderr.contains("`numa.host_nodes`"), "{refused:?}");
    check("n1");
    machines.ctl("vm migrate web n2").good();
    check("n2");
}

#[test]
fn a_vm_does_not_start_without_its_huge_pages() {
    let Some(machines) = Machines::up() else { return };
    let reserved = fs::read_to_string("/sys/kernel/mm/hugepages/hugepages-1048576kB/nr_hugepages");
    let gib = reserved.unwrap_or_default().trim().parse::<u64>().unwrap_or(0) + 1;
    create(&machines, &format!("memory = '{gib}GiB'\nhugepages = '1GiB'"));
    let refused = machines.ctl("vm start web");
    assert_ne!(refused.exit, Some(0), "{refused:?}");
    assert!(refused.stderr.contains("enough free huge pages"), "{refused:?}");
    assert!(machines.processes("web").is_empty());
}
