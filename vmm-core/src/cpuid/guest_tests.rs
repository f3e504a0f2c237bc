//! Levels and flags against the tables of real CPUs.

use proto_types::{CpuFeatures, CpuModel, VmSpec};

use super::tables::{all, coffee_lake, ice_lake, sapphire_rapids, skylake, zen2, zen4};
use super::{Cpu, CpuMismatch};

const AVX2: u32 = 1 << 5;
const ARCH_CAPABILITIES: u32 = 1 << 29;

fn spec(keys: &str) -> VmSpec {
    let text = format!("name = 'a'\nmemory = '1GiB'\n{keys}\n[[disks]]\nimage = 'p/a'\n");
    VmSpec::parse(&text).unwrap().get().clone()
}

fn guest(host: &Cpu, keys: &str, cluster: &[Cpu]) -> Cpu {
    host.for_vm(&spec(keys), cluster).unwrap().unwrap()
}

fn registers(cpu: &Cpu, leaf: u32, subleaf: Option<u32>) -> [u32; 4] {
    cpu.cpuid.find(leaf, subleaf).unwrap().registers()
}

/// Coffee Lake without the level's instructions that Haswell introduced.
fn before_haswell() -> Cpu {
    let mut cpu = coffee_lake();
    cpu.cpuid.hide(CpuFeatures::of(["fma", "movbe", "bmi1", "avx2", "bmi2", "abm"]));
    cpu
}

#[test]
fn each_cpu_has_the_levels_of_its_generation() {
    for (host, highest) in [
        (before_haswell(), 2),
        (coffee_lake(), 3),
        (zen2(), 3),
        (skylake(), 4),
        (ice_lake(), 4),
        (sapphire_rapids(), 4),
        (zen4(), 4),
    ] {
        for level in 2..=4 {
            let started = host.for_vm(&spec(&format!("cpu = 'x86-64-v{level}'")), &[]);
            assert_eq!(started.is_ok(), level <= highest, "v{level}: {started:?}");
        }
    }
    let refused = zen2().for_vm(&spec("cpu = 'x86-64-v4'\ncpu_flags = ['+pcid']"), &[]);
    let Err(CpuMismatch::Missing(missing)) = refused else { panic!("{refused:?}") };
    assert_eq!(missing.to_string(), "pcid, avx512f, avx512dq, avx512cd, avx512bw, avx512vl");
}

#[test]
fn a_guest_keeps_its_level_and_runs_on_every_host_of_its_vendor_that_has_it() {
    let cluster: Vec<Cpu> = all().into_iter().chain([before_haswell()]).collect();
    for level in CpuModel::LEVELS {
        let has_level = |cpu: &Cpu| cpu.cpuid.missing(level.features()).is_empty();
        for source in cluster.iter().filter(|host| has_level(host)) {
            let guest = guest(source, &format!("cpu = '{}'", level.word()), &cluster);
            assert!(has_level(&guest), "{level:?}");
            for target in cluster.iter().filter(|it| it.cpuid.vendor() == source.cpuid.vendor()) {
                assert_eq!(target.can_run(&guest).is_ok(), has_level(target), "{level:?}");
            }
        }
    }
}

#[test]
fn an_old_host_lowers_only_the_guests_that_can_run_on_it() {
    let (host, cluster) = (ice_lake(), [before_haswell(), skylake()]);
    let baseline = guest(&host, "", &cluster);
    assert_eq!(baseline, host.baseline(&cluster).unwrap());
    assert_eq!(registers(&baseline, 7, Some(0))[1] & AVX2, 0);
    // With AES, the mitigations and the immunities that the other two share.
    let without_old = host.baseline(&[skylake()]).unwrap();
    assert_eq!(guest(&host, "cpu = 'x86-64-v3'", &cluster), without_old);
    assert_eq!(guest(&host, "cpu_flags = ['+avx2']", &cluster), without_old);
}

#[test]
fn a_hidden_feature_takes_its_dependents_and_its_xsave_components_along() {
    let without_512 = guest(&zen4(), "cpu_flags = ['-avx512f']", &[]);
    // GFNI, VAES and VPCLMULQDQ work without AVX-512.
    assert_eq!(registers(&without_512, 7, Some(0)), [1, 0x219c_07ab, 0x41_070c, 0xac00_0010]);
    assert_eq!(registers(&without_512, 7, Some(1))[0], 0);
    assert_eq!(registers(&without_512, 0xd, Some(0)), [0x207, 0x988, 0x988, 0]);
    assert!((5..=7).all(|component| without_512.cpuid.find(0xd, Some(component)).is_none()));

    let without_avx = guest(&zen4(), "cpu = 'host'\ncpu_flags = ['-avx', '-pku']", &[]);
    assert_eq!(registers(&without_avx, 1, None)[2], 0xc7fa_2203);
    assert_eq!(registers(&without_avx, 0xd, Some(0)), [3, 576, 576, 0]);
    assert!(without_avx.cpuid.has_invariant_tsc(), "it is still the host CPU");
}

#[test]
fn q35_2_hides_arch_capabilities_on_amd() {
    let seen = |host: &Cpu, keys: &str| {
        let guest = host.for_vm(&spec(keys), &[]).unwrap().unwrap_or_else(|| host.clone());
        host.can_run(&guest).unwrap();
        (registers(&guest, 7, Some(0))[3] & ARCH_CAPABILITIES != 0, guest.arch_capabilities)
    };
    for cpu in ["baseline", "host", "x86-64-v3"] {
        let keys = |machine: &str, flags: &str| {
            format!("cpu = '{cpu}'\nmachine = '{machine}'\ncpu_flags = [{flags}]")
        };
        for amd in [zen2(), zen4()] {
            let (hidden, shown) = ((false, Some(0)), (true, amd.arch_capabilities));
            assert_eq!(seen(&amd, &keys("q35-2", "")), hidden, "{cpu}");
            assert_eq!(seen(&amd, &keys("q35-2", "'+arch_capabilities'")), shown, "{cpu}");
            assert_eq!(seen(&amd, &keys("q35-1", "'-arch-capabilities'")), hidden, "{cpu}");
            for released in ["virt", "q35", "q35-1"] {
                assert_eq!(seen(&amd, &keys(released, "")), shown, "{cpu} on {released}");
            }
        }
        assert_eq!(seen(&ice_lake(), &keys("q35-2", "")), (true, ice_lake().arch_capabilities));
    }
}
