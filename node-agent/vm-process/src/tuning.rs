//! Translates a VM's keys for CPU features, pinning, huge pages and NUMA.

use kvm_ioctls::Kvm;
use proto_types::VmSpec;
use vmm_core::pc::Tuning;
use vmm_core::vcpu::host_has_hyperv;

use super::BoxError;

/// The tuning of a Q35 machine with room for `vcpus_max`.
pub(super) fn of(spec: &VmSpec, vcpus_max: u32, kvm: &Kvm) -> Result<Tuning, BoxError> {
    let (sockets, _, threads) = spec.cpu_topology(vcpus_max);
    let mut tuning = Tuning::default();
    (tuning.sockets, tuning.threads) = (u8::try_from(sockets)?, u8::try_from(threads)?);
    tuning.hyperv = hyperv(spec, host_has_hyperv(kvm))?;
    tuning.nested = spec.nested;
    tuning.cpu_pins.clone_from(&spec.cpu_pins);
    tuning.huge_page_bytes = spec.hugepages.map(|size| size.0);
    if let Some(numa) = &spec.numa {
        tuning.numa_nodes = u8::try_from(numa.nodes)?;
        tuning.host_nodes.clone_from(&numa.host_nodes);
    }
    Ok(tuning)
}

/// Windows runs without the enlightenments, so only an explicit `hyperv = true` insists on them.
fn hyperv(spec: &VmSpec, host_has_them: bool) -> Result<bool, BoxError> {
    if spec.has_hyperv() && !host_has_them {
        let cause = "this node's KVM has no Hyper-V enlightenments";
        if spec.hyperv.is_some() {
            let remedy = "use a kernel with CONFIG_KVM_HYPERV, or set `hyperv = false`";
            return Err(format!("{cause}: {remedy}").into());
        }
        tracing::warn!("{cause}; the VM runs without them");
    }
    Ok(spec.has_hyperv() && host_has_them)
}

/// Whether the VM can run before all of its memory has arrived. Missing memory is filled in pages of
/// 4 KiB, which huge pages do not allow, and in runs, which must not cross a NUMA binding.
///
/// # Errors
/// The cause and the remedy.
pub fn check_post_copy(spec: &VmSpec) -> Result<(), String> {
    let is_bound = spec.numa.as_ref().is_some_and(|numa| !numa.host_nodes.is_empty());
    let key = match (spec.hugepages, is_bound) {
        (Some(_), _) => "hugepages",
        (None, true) => "numa.host_nodes",
        (None, false) => return Ok(()),
    };
    Err(format!("post-copy does not work with `{key}`: migrate the VM without post-copy"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(keys: &str) -> VmSpec {
        let text = format!("name = 'a'\nmemory = '1GiB'\nboot.firmware = 'p/f'\n{keys}");
        VmSpec::parse(&text).unwrap().get().clone()
    }

    #[test]
    fn only_an_explicit_hyperv_needs_the_host_to_have_it() {
        let of = |keys, host_has_them| hyperv(&spec(keys), host_has_them).ok();
        let both = |keys| [of(keys, true), of(keys, false)];
        assert_eq!(both("os = 'windows'"), [Some(true), Some(false)]);
        assert_eq!(both("os = 'linux'\nhyperv = true"), [Some(true), None]);
        assert_eq!(both("os = 'linux'"), [Some(false), Some(false)]);
    }

    #[test]
    fn post_copy_is_refused_for_huge_pages_and_bound_memory() {
        let check = |keys: &str| check_post_copy(&spec(&format!("os = 'linux'\n{keys}")));
        assert_eq!(check("numa.nodes = 1"), Ok(()));
        assert!(check("hugepages = '2MiB'").unwrap_err().contains("`hugepages`"));
        assert!(check("numa.host_nodes = [0]").unwrap_err().contains("`numa.host_nodes`"));
    }
}
