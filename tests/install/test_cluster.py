"""From three empty machines to a cluster."""

import three_nodes


def test_three_empty_machines_become_a_cluster(lan):
    nodes = three_nodes.install(lan)
    assert [node.has_secure_boot() for node in nodes] == [False, False, True]
    for file in "/etc/machine-id", "/etc/ssh/ssh_host_ed25519_key.pub":
        assert len({node.ssh(f"cut -d ' ' -f 1,2 {file}") for node in nodes}) == 3
    for node in nodes:
        assert "boot=live" not in node.ssh("cat /proc/cmdline")
        assert f"{node.address}/24" in node.ssh("ip -brief address show br0")
        assert node.ssh("findmnt --noheadings --output SOURCE /var/lib/holdfast/pools") == "/dev/vda4\n"
        assert node.ssh("ls /var/lib/holdfast-setup") == "", "the token or the password is still on the disk"
        assert node.try_ssh("test -e /usr/sbin/sendmail").returncode == 1
        assert 'kind = "bridge"' in node.ctl("node", "network", "show", "--document")
    three_nodes.keep(lan, nodes)
