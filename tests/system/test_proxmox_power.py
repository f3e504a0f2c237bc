"""The Proxmox-compatible API with running VMs. The tests that fail nodes come last."""

import os
import signal

import pytest
from cluster import wait
from proxmox import Clients
from proxmoxer import ResourceException


@pytest.fixture(scope="module")
def pve(machines):
    return Clients(machines)


def shown(machines, name):
    vm = machines.json("vm", "show", name)
    return vm["phase"], vm["requested"], vm["node"]


def resource(pve, vmid):
    return next(vm for vm in pve.api.cluster.resources.get(type="vm") if vm["vmid"] == vmid)


def test_ansible_starts_migrates_and_stops(machines, pve):
    machines.create_vm("web", "vmid = 200", node="n1")
    ha = {"name": "vm:200", "state": "present", "comment": "shop", "max_restart": 3}
    pve.play(
        ("kvm", {"name": "web", "state": "started"}, True),
        ("kvm", {"name": "web", "state": "started"}, False),
        ("kvm", {"name": "web", "node": "n2", "migrate": True}, True),
        ("kvm", {"name": "web", "state": "restarted", "force": True}, True),
        ("cluster_ha_resources", ha, True),
        ("cluster_ha_resources", ha, False))
    assert shown(machines, "web") == ("started", "started", "n2")
    assert resource(pve, 200)["hastate"] == "started" and pve.document("web")["ha"]["max_restarts"] == 3
    assert "web" in pve.inventory(token_id="ci", token_secret=pve.secret)["proxmox_all_running"]["hosts"]

    status = pve.vm(200).status
    pve.finish(status.suspend.post())
    assert [status.current.get()[key] for key in ("status", "qmpstatus")] == ["running", "paused"]
    pve.finish(status.resume.post())
    pve.play(
        ("cluster_ha_resources", {"name": "vm:200", "state": "absent"}, True),
        ("kvm", {"name": "web", "state": "stopped", "force": True, "timeout": 3}, True))
    assert shown(machines, "web")[0] == "stopped" and "hastate" not in resource(pve, 200)


def test_a_rollback_stops_the_vm_and_resumes_its_memory(machines, pve):
    machines.create_vm("db", 'vmid = 201\ndisks = [{ image = "shared/db.raw", size = "8MiB" }]', start=True)
    vm = pve.vm(201)
    pve.finish(vm.snapshot.post(snapname="with_memory", vmstate=1))
    pve.finish(vm.snapshot.post(snapname="disks"))
    generation = machines.json("vm", "show", "db")["generation"]
    pve.finish(vm.snapshot("with_memory").rollback.post())
    wait("the VM runs again", lambda: shown(machines, "db")[0] == "started")
    assert machines.json("vm", "show", "db")["generation"] > generation
    pve.finish(vm.snapshot("disks").rollback.post())
    assert vm.status.current.get()["status"] == "stopped"


def test_devices_of_a_running_vm(machines, pve):
    machines.create_vm("two", 'vmid = 205\nnics = [{ network = "lan" }, { network = "lan" }]', node="n2", start=True)
    vm = pve.vm(205)
    before = vm.config.get()
    with pytest.raises(ResourceException, match="net1 would get another MAC address"):
        vm.config.put(delete="net0")
    vm.config.put(description="live", net2="virtio,bridge=lan", scsi0="shared:0.125")
    after = vm.config.get()
    assert (after["net0"], after["net1"]) == (before["net0"], before["net1"]) and "size=128M" in after["scsi0"]
    [added] = wait("its node reports the NIC", lambda: machines.json("vm", "show", "two")["network_cards"][2:])
    assert added["mac"].upper() in after["net2"]
    pve.finish(vm.status.stop.post())
    vm.config.put(delete="net0")
    assert vm.config.get()["net1"] == before["net1"]


def test_a_provider_changes_a_running_vm_and_migrates_it_when_stopped(machines, pve):
    machines.create_vm("app", 'vmid = 206\nmachine = "q35"', node="n1", start=True)
    vm = pve.vm(206)
    pve.finish(vm.status.start.post())
    # This guest has no keyboard driver. In test_packer.py, one reads the keys.
    with pytest.raises(ResourceException, match="409.*after 0 of 1 keys"):
        vm.sendkey.put(key="shift-a")
    with pytest.raises(ResourceException, match="500.*QEMU guest agent is not running"):
        vm.agent.ping.post()
    vm.config.put(name="App.example.com", vga="none", ciuser="ann")
    assert resource(pve, 206)["name"] == "App.example.com"
    assert {"key": "vga", "pending": "none"} in vm.pending.get()
    assert vm.cloudinit.get() == [{"key": "ciuser", "pending": "ann"}]
    vm.cloudinit.put()
    pve.finish(vm.status.reboot.post(timeout=1, forceStop=1))
    assert all(entry.keys() == {"key", "value"} for entry in vm.pending.get())
    assert pve.document("app")["display"] == "none"
    pve.finish(vm.status.stop.post())
    pve.finish(vm.migrate.post(target="n2", targetstorage="shared", **{"with-local-disks": 1}))
    assert shown(machines, "app") == ("stopped", "stopped", "n2")


def test_fence_pve_switches_an_ha_vm_on_another_node(machines, pve):
    machines.create_vm("peer", "vmid = 202\nha = { enabled = true }", node="n2", start=True)
    assert pve.fence("status", 202).stdout.strip() == "Status: ON"
    assert pve.fence("reboot", 202, method="cycle").returncode == 0
    assert pve.fence("off", 202).returncode == 0
    assert shown(machines, "peer")[:2] == ("stopped", "stopped")
    assert pve.fence("on", 202, pve_node_auto=1).returncode == 0
    wait("the VM runs", lambda: shown(machines, "peer")[0] == "started")
    assert pve.fence("reboot", 202).returncode == 0
    wait("the VM runs again", lambda: shown(machines, "peer")[0] == "started")
    assert pve.fence("off", 202).returncode == 0


def test_fencing_fails_while_the_owner_is_silent(machines, pve):
    machines.create_vm("cut", "vmid = 203", node="n3", start=True)
    pid = machines.node("n3").pid
    with open(f"/proc/{pid}/task/{pid}/children") as children:
        [agent] = map(int, children.read().split())
    # The agent hangs, and its VM keeps running.
    os.kill(agent, signal.SIGSTOP)
    try:
        wait("the node counts as silent", lambda: resource(pve, 203)["status"] == "unknown")
        assert pve.vm(203).status.current.get()["status"] == "running"
        ran = pve.fence("off", 203, power_timeout=3, shell_timeout=5)
        assert ran.returncode != 0 and "Success" not in ran.stdout
    finally:
        os.kill(agent, signal.SIGCONT)
    machines.wait_online()
    wait("fencing works again", lambda: pve.fence("off", 203).returncode == 0)
    assert shown(machines, "cut")[0] == "stopped"


def test_nothing_is_stopped_without_a_quorum(machines, pve):
    machines.create_vm("off", "vmid = 204", node="n1")
    assert pve.vm(204).status.current.get()["status"] == "stopped"
    for name in ("n2", "n3"):
        machines.node(name).kill()
    wait("the quorum is lost", lambda: pve.api.cluster.status.get()[0]["quorate"] == 0)
    assert pve.vm(204).status.current.get()["status"] != "stopped"
    assert resource(pve, 204)["status"] == "unknown"
    wait("the session says so", lambda: machines.api(pve.secret).get("/api/v1/session").json()["read_only"])
