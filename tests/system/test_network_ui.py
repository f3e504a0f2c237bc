"""The web UI's screens for overlay networks and the firewall, in Chromium against real agents."""

import tomllib

import pytest
from playwright.sync_api import expect
from screens import MARKUP, button, choose, done, field, fill, look, press, row, submit

pytestmark = pytest.mark.full


def document(cluster, path):
    return tomllib.loads(cluster.ctl("config", "get", path).stdout)


def card(page, title):
    return page.locator("section.card", has=page.get_by_role("heading", name=title, exact=True))


def open_dialog(page, title, name):
    button(card(page, title), name).click()
    return page.get_by_role("dialog")


def from_menu(page, title, item):
    button(card(page, title), "More actions").click()
    page.get_by_role("menuitem", name=item, exact=True).click()
    return page.get_by_role("dialog")


def stopped_vm(cluster, name, network):
    cluster.create_vm(name, f'nics = [{{ network = "{network}" }}]')


def test_the_first_vm_is_offered_the_default_network(ui):
    page = ui.log_in(path="/vms/_new?from=iso")
    expect(field(page, "Network")).to_have_value("default")
    expect(field(page, "VLAN")).to_be_disabled()


def test_an_overlay_is_created_changed_and_given_a_forward(machines, ui):
    page = ui.log_in(path="/networks")
    fill(press(page, "Create network"), {"Name": "lab", "Kind": "overlay", "IPv4 subnet": "10.10.0.0/24"})
    submit(ui, "Create network", "clusterctl network create lab --kind overlay --subnet 10.10.0.0/24", "overlay-create")
    stopped_vm(machines, "web", "lab")
    page.get_by_role("link", name="lab", exact=True).click()
    expect(card(page, "NICs")).to_contain_text(document(machines, "vms/web")["nics"][0]["ip"])

    fill(press(page, "Edit"), {"IPv6 subnet": "fd10::/64"})
    submit(ui, "Save", "clusterctl network set lab --subnet6=fd10::/64", "overlay-edit")
    expect(card(page, "NICs")).to_contain_text(document(machines, "vms/web")["nics"][0]["ip6"])

    fill(press(page, "Add forward"), {"Node port": "2222", "VM port": "22"})
    submit(ui, "Add", "clusterctl network forward add lab 2222 web:22", "forward-add")
    [forward] = document(machines, "networks")["networks"]["lab"]["forwards"]
    assert (forward["port"], forward["vm"], forward["to_port"]) == (2222, "web", 22)
    expect(row(page, "2222/tcp")).to_be_visible()
    look(ui, "overlay")
    choose(page, "Actions for 2222/tcp", "Remove")
    submit(ui, "Remove", "clusterctl network forward remove lab 2222")
    assert not document(machines, "networks")["networks"]["lab"].get("forwards")

    page.goto("/vms/web/hardware")
    fill(choose(page, "Actions for NIC 0", "Edit"), {"IPv4 address": "10.10.0.77"})
    submit(ui, "Save", """clusterctl vm set web 'nics[0].ip="10.10.0.77"'""")
    assert "10.10.0.77" in machines.ctl("network", "show", "lab").stdout
    assert "0 on lab: 10.10.0.77" in machines.ctl("vm", "show", "web").stdout


def test_a_vm_gets_rules_that_are_explained(machines, ui):
    machines.ctl("network", "create", "dmz", "--subnet", "10.20.0.0/24")
    stopped_vm(machines, "shop", "dmz")
    page = ui.log_in(path="/firewall")
    fill(press(page, "Create set"), {"Name": "office", "Addresses": "198.51.100.0/24\n2001:db8::/48"})
    submit(ui, "Save", "clusterctl firewall address-set put office 198.51.100.0/24 2001:db8::/48", "firewall-set")
    fill(press(page, "Create group"), {"Name": "ssh", "Ports": "22", "Source": "set:office"})
    submit(ui, "Create group",
           "clusterctl firewall add --group ssh in accept --protocol tcp --port 22 --source set:office")
    expect(card(page, "Group ssh")).to_contain_text("Incoming tcp port 22 from set:office")
    look(ui, "firewall")

    own = "Rules for VM shop"
    page.goto("/vms/shop/firewall")
    fill(from_menu(page, own, "Include group"), {"Group": "ssh"})
    submit(ui, "Include", "clusterctl firewall include ssh --vm shop")
    fill(open_dialog(page, own, "Defaults"), {"Incoming": "drop"})
    submit(ui, "Save", "clusterctl firewall policy --vm shop --in drop --out inherit")
    assert document(machines, "firewall/vms/shop") == {"default_in": "drop", "rules": [{"group": "ssh"}]}

    for source, verdict in [("198.51.100.7", "Accepted"), ("203.0.113.7", "Blocked")]:
        dialog = open_dialog(page, own, "Explain")
        fill(dialog, {"Source address": source, "Port": "22"})
        submit(ui, "Explain", f"clusterctl firewall explain --vm shop in --protocol tcp --port 22 --source {source}",
               stays=True)
        expect(dialog).to_contain_text(f"{verdict}: {source}")
        page.keyboard.press("Escape")

    machines.ctl("firewall", "add", "--vm", "shop", "out", "drop", "--comment", MARKUP)
    expect(card(page, own)).to_contain_text(MARKUP)
    look(ui, "vm-firewall")
    choose(page, "Actions for rule 1 of VM shop", "Remove")
    submit(ui, "Remove", "clusterctl firewall remove --vm shop 1")
    assert [rule["comment"] for rule in document(machines, "firewall/vms/shop")["rules"]] == [MARKUP]


def test_node_rules_are_confirmed_only_if_the_browser_can_connect_again(machines, ui):
    def pending():
        return machines.admin.get("/api/v1/firewall/status").json().get("pending")

    page = ui.log_in(path="/nodes/n1/firewall")
    fill(open_dialog(page, "Rules for node n1", "Add rule"), {"Action": "drop", "Ports": "9"})
    submit(ui, "Add", "clusterctl firewall add --node n1 in drop --protocol tcp --port 9", "firewall-rule")
    expect(page.get_by_text("Node rules await confirmation")).to_be_visible()

    page.evaluate("""() => {
        window.open_fetch = fetch;
        window.fetch = (url, init) =>\
 init?.credentials === "omit" ? Promise.reject(new Error()) : open_fetch(url, init);
    }""")
    press(page, "Confirm")
    expect(page.locator(".toast", has_text="failed")).to_contain_text("block new connections")
    button(page.locator(".toast", has_text="failed"), "Dismiss").click()
    assert pending()

    page.evaluate("() => { window.fetch = open_fetch; }")
    press(page, "Confirm")
    done(page, "Confirm the node rules")
    assert not pending()
    assert document(machines, "firewall/nodes/n1")["rules"][0]["ports"] == [9]
