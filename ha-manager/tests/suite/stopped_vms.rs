//! The reserve check of a start ignores stopped VMs. That must not change its answer.

use ha_manager::admit;
use ha_manager::reserve::{in_words, shortfall};
use proto_types::record::{Phase, Requested};

use crate::common::{Cluster, name};

#[test]
fn a_start_warns_as_the_reserve_of_the_whole_cluster_does() {
    let mut warnings = Vec::new();
    for other in ["stopped ha down", "stopped ha ignored", "stopped ha priority=9", "started"] {
        let mut cluster = Cluster::new(&format!(
            "node1 alive 1024MiB\nnode2 alive 700MiB
             vm web on node1 stopped ha down 512MiB after=off\nvm off on node1 stopped ha down
             vm other on node2 {other} 512MiB"
        ));
        let (web, policy) = (name("web"), cluster.policy);
        let (state, observations) = (&mut cluster.state, &cluster.observations);
        let admitted = admit(state, observations, &policy, &web, &state.vms[&web]).unwrap();

        let placement = &mut state.vms.get_mut(&web).unwrap().placement;
        (placement.phase, placement.requested) = (Phase::Starting, Requested::Started);
        placement.owner = admitted.to;
        let short = shortfall(state, observations, &policy, policy.reserve);
        let expected = short.map(|(lost, left)| in_words(state, &lost, &left));
        assert_eq!(admitted.warning, expected, "{other}");
        warnings.push(expected.is_some());
    }
    assert_eq!(warnings, [false, false, true, true]);
}
