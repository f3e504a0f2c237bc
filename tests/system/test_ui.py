"""What all pages of the web UI share: the login, the shell, the keyboard, themes and live updates."""

import re

import pytest
from browser import PHONE, Ui
from cluster import PASSWORD, Cluster, wait
from monitoring import fail_a_task
from playwright.sync_api import expect
from screens import button, choose, done, field, fill, findings, look, press, row, submit

# With the heading of each.
PAGES = {
    "/": "Overview", "/tasks": "Tasks", "/nodes": "Nodes", "/nodes/n1": "n1", "/nodes/n1/vms": "n1",
    "/ha": "High availability", "/ha/events": "High availability", "/ha/rules": "High availability",
    "/storage": "Storage", "/storage/shared": "shared", "/networks": "Networks", "/history": "History",
    "/firewall": "Firewall", "/settings": "Settings", "/settings/upgrade": "Settings", "/reference": "API reference",
    "/backups": "Backups", "/backups/vms": "Backups", "/backups/jobs": "Backups", "/backups/repositories": "Backups",
}


def heading(page):
    return page.get_by_role("heading", level=1)


def visit(page, path):
    page.goto(path)
    expect(heading(page)).to_have_text(PAGES[path])
    expect(page.get_by_role("status", name="Loading")).to_have_count(0)


def test_a_password_login_leads_to_the_deep_link_and_a_logout_ends_the_session(ui):
    assert ui.cluster.admin
    page = ui.page
    ui.allow(r"status of 401.*/api/v1/session$")
    page.goto("/storage/shared?q=guest")
    fill(page, {"User name": "boss", "Password": "a wrong password"})
    button(page, "Log in").click()
    expect(page.get_by_role("alert")).to_be_visible()
    look(ui, "login")
    field(page, "Password").fill(PASSWORD)
    page.keyboard.press("Enter")
    expect(heading(page)).to_have_text("shared")
    expect(field(page, "Filter images")).to_have_value("guest")
    assert page.evaluate("document.cookie") == ""

    [cookie] = ui.context.cookies()
    ui.allow(r"status of 401|ERR_INCOMPLETE_CHUNKED_ENCODING.*/api/v1/events")
    choose(page, re.compile("^Account"), "Log out")
    expect(field(page, "User name")).to_be_visible()
    assert ui.cluster.api(cookie["value"]).get("/api/v1/session").status_code == 401


def test_a_link_logs_in_once(ui):
    link = re.search(r"https://\S+", ui.cluster.ctl("ui").stdout).group()
    page = ui.page
    page.goto(link)
    expect(heading(page)).to_have_text("Overview")
    assert "link=" not in page.url
    page.goto("/account")
    expect(page.get_by_text("It acts as root on the node")).to_be_visible()

    ui.context.clear_cookies()
    ui.allow("status of 401|ERR_INCOMPLETE_CHUNKED_ENCODING")
    page.goto(link)
    expect(page.get_by_role("alert")).to_be_visible()
    expect(field(page, "User name")).to_be_visible()


def test_a_passkey_is_added_logs_in_and_is_removed(ui):
    ui.cluster.user("pia", "viewer")
    page = ui.page
    page.goto("/")
    button(page, "Use a passkey").click()
    expect(page.get_by_role("alert")).to_contain_text("do not work at an IP address")

    # Chromium allows passkeys at localhost even if it does not trust the certificate.
    account = f"https://localhost:{ui.cluster.nodes[0].port}/account"
    ui.allow("a request to https://localhost:|status of 401|ERR_INCOMPLETE_CHUNKED_ENCODING")
    ui.log_in("pia", path=account)
    devtools = ui.context.new_cdp_session(page)
    devtools.send("WebAuthn.enable")
    devtools.send("WebAuthn.addVirtualAuthenticator", {"options": {
        "protocol": "ctap2", "transport": "internal", "hasResidentKey": True, "hasUserVerification": True,
        "isUserVerified": True}})
    dialog = press(page, "Add passkey")
    fill(dialog, {"Name": "laptop", "Current password": PASSWORD})
    button(dialog, "Add passkey").click()
    done(page, "Add passkey")
    fill(choose(page, "Actions for laptop", "Rename"), {"Name": "Büro/PC 2"})
    submit(ui, "Rename", "clusterctl user passkey rename pia laptop 'Büro/PC 2'")
    expect(row(page, "Büro/PC 2")).to_contain_text("Never")

    ui.context.clear_cookies()
    page.goto(account)
    button(page, "Use a passkey").click()
    expect(row(page, "Büro/PC 2")).to_contain_text("localhost")
    [listed] = ui.cluster.json("user", "passkey", "list", "pia")["passkeys"]
    assert listed["last_used_unix_s"] > 0
    look(ui, "account-passkeys")

    choose(page, "Actions for Büro/PC 2", "Remove")
    submit(ui, "Remove", "clusterctl user passkey remove pia 'Büro/PC 2'", stays=True)
    button(page, "Use a passkey").click()
    expect(page.get_by_role("alert").filter(has_text="passkey is not registered")).to_be_visible()


def test_the_overview_shows_a_failed_task_as_it_happens(ui):
    page = ui.log_in()
    expect(page.get_by_text("Would lose the quorum")).to_be_visible()
    task = fail_a_task(ui.cluster, "broken")
    finding = page.get_by_role("link", name="Task failed: Snapshot broken")
    expect(finding).to_be_visible()
    look(ui, "overview-failure")
    finding.click()
    expect(page).to_have_url(f"/tasks/{task['task_id']}")
    expect(page.get_by_role("alert")).to_contain_text(task["error"].replace("`", ""))
    look(ui, "task")


def test_each_cause_has_one_finding_with_its_remedy(ui):
    cluster = ui.cluster
    cluster.ctl("storage", "create", "twin", "--kind", "local-dir", "--create", "--path", cluster.folder / "twin")
    cluster.ctl("ha", "disarm")
    with ui.page.expect_response("**/api/v1/ha"):
        page = ui.log_in()
    watchdog = page.get_by_role("listitem", name="No watchdog on n1")
    wait("the findings are shown", lambda: findings(page) and watchdog.is_visible())
    expect(watchdog.locator("code")).to_have_text("allow_ha_without_watchdog")
    expect(button(watchdog, "Set up fencing")).to_be_enabled()
    titles = findings(page).locator("a.name").all_inner_texts()
    assert len(titles) == len(set(titles)) and "Protection is degraded" not in titles

    # Both pools are on one file system.
    storage = page.get_by_role("link", name=re.compile("^Storage .* of ")).locator("small")
    both = storage.inner_text()
    cluster.ctl("storage", "delete", "twin")
    disarmed = page.get_by_role("listitem", name="High availability is disarmed")
    button(disarmed, "Arm HA").click()
    done(page, "Arm HA")
    expect(disarmed).to_have_count(0)
    assert cluster.json("ha", "status")["disarmed"] == ""
    page.reload()
    expect(storage).to_have_text(both)

    visit(page, "/backups")
    expect(page.locator(".page-header .primary")).to_have_text("Add repository")


def test_lists_follow_changes_without_a_reload(ui):
    page = ui.log_in(path="/networks")
    expect(page.get_by_text("No networks yet")).to_be_visible()
    look(ui, "networks-empty")
    ui.cluster.ctl("network", "create", "live", "--bridge", "live0")
    expect(row(page, "live")).to_contain_text("live0")
    ui.cluster.ctl("network", "delete", "live")
    expect(page.get_by_text("No networks yet")).to_be_visible()


def test_the_palette_opens_objects_and_runs_actions(ui):
    page = ui.log_in()
    expect(heading(page)).to_have_text("Overview")
    for typed, label in [("shared", "shared"), ("drain n1", "Drain n1")]:
        page.keyboard.press("Control+k")
        page.get_by_role("combobox").fill(typed)
        expect(page.get_by_role("option", selected=True)).to_contain_text(label)
        look(ui, "palette")
        page.keyboard.press("Enter")
        expect(heading(page)).to_have_text("shared")
    expect(page.get_by_role("dialog", name="Drain n1")).to_contain_text("clusterctl node drain n1")
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog")).to_have_count(0)
    page.go_back()
    expect(heading(page)).to_have_text("Overview")


def test_a_change_needs_only_the_keyboard(ui):
    page = ui.log_in(path="/storage/shared")
    expect(row(page, "guest.bin")).to_be_visible()
    page.keyboard.press("/")
    page.keyboard.type("firmware")
    expect(page).to_have_url("/storage/shared?q=firmware")
    menu = button(page, "Actions for guest.bin")
    for _ in range(10):
        if menu.evaluate("menu => menu === document.activeElement"):
            break
        page.keyboard.press("Tab")
    page.keyboard.press("Enter")
    expect(page.get_by_role("menuitem", name="Delete")).to_be_focused()
    page.keyboard.press("Enter")
    expect(field(page, "Type guest.bin to confirm")).to_be_focused()
    expect(button(page.get_by_role("dialog"), "Delete")).to_be_disabled()
    page.keyboard.press("Escape")
    expect(menu).to_be_focused()

    visit(page, "/networks")
    page.keyboard.press("Tab")
    expect(button(page, "Skip to content")).to_be_focused()
    for key in ["Enter", "Tab", "Enter"]:
        page.keyboard.press(key)
    expect(field(page, "Name")).to_be_focused()
    page.keyboard.type("typed\n")
    expect(row(page, "typed")).to_be_visible()
    ui.cluster.ctl("network", "delete", "typed")


def test_the_theme_follows_the_system_until_one_is_chosen(ui):
    page = ui.log_in()
    body = page.locator("body")
    light = body.evaluate("body => getComputedStyle(body).backgroundColor")
    page.emulate_media(color_scheme="dark")
    expect(body).not_to_have_css("background-color", light)
    button(page, "Theme").click()
    page.get_by_role("menuitemradio", name="Light theme").click()
    page.reload()
    expect(heading(page)).to_have_text("Overview")
    expect(body).to_have_css("background-color", light)


def test_a_phone_has_the_navigation_in_a_drawer(ui):
    ui.page.set_viewport_size(PHONE)
    page = ui.log_in()
    expect(page.get_by_role("navigation", name="Main")).to_be_hidden()
    button(page, "Open navigation").click()
    ui.check("drawer-phone")
    page.get_by_role("dialog").get_by_role("link", name="Storage").click()
    expect(heading(page)).to_have_text("Storage")
    expect(page.get_by_role("dialog")).to_have_count(0)


def test_an_unknown_address_says_so(ui):
    page = ui.log_in(path="/no/such/page")
    expect(heading(page)).to_have_text("Page not found")
    ui.allow("status of 404.*/nodes/absent")
    page.goto("/nodes/absent")
    expect(page.get_by_text("Not found", exact=True)).to_be_visible()


@pytest.mark.full
def test_a_viewer_is_offered_no_change_and_nothing_comes_from_outside(ui):
    """The fixture fails the test for a refused request, and for a request to another host."""
    ui.cluster.user("vera", "viewer")
    page = ui.log_in("vera")
    for path in PAGES:
        visit(page, path)
        expect(page.locator("main button[title^=clusterctl], main [aria-haspopup=menu]")).to_have_count(0)
    expect(page.get_by_role("link", name="Audit log")).to_have_count(0)
    page.goto("/access")
    expect(heading(page)).to_have_text("No access")

    ui.allow("ERR_INCOMPLETE_CHUNKED_ENCODING.*/api/v1/events")
    visit(page, "/networks")
    ui.cluster.ctl("user", "set", "vera", "--role", "admin")
    expect(page.locator("main button[title^=clusterctl]").first).to_have_text("Create network")


@pytest.mark.full
def test_the_pages_stay_readable_without_a_quorum(browser, cluster):
    with Cluster(cluster.folder / "three", count=3) as three:
        three.create_vm("web")
        three.put("ha/rules", '[rules.home]\nkind = "node-affinity"\nvms = ["web"]\nnodes = { n1 = 1 }\n')
        three.ctl("cluster", "transfer-leader", "n2")
        # Its first use creates the user, which needs the quorum.
        admin = three.admin
        for node in three.nodes[1:]:
            node.kill()
        wait("n1 misses its leader", lambda: admin.get("/api/v1/session").json()["read_only"])
        ui = Ui(browser, three, color_scheme="dark")
        ui.allow("status of 503")
        page = ui.log_in()
        expect(page.get_by_text("The cluster has no quorum")).to_be_visible()
        for path, text in [("/", "n3"), ("/nodes", "n3"), ("/nodes/n1/vms", "web"), ("/storage", "shared"),
                           ("/ha/rules", "home")]:
            visit(page, path)
            expect(row(page, text)).to_be_visible()
            expect(page.locator("main button[title^=clusterctl]")).to_have_count(0)
            ui.check("no-quorum" + path.replace("/", "-"))
        ui.close()
