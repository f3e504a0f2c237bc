"""The web UI's backup screens, in Chromium against real agents and restic."""

import tomllib

import pytest
from playwright.sync_api import expect
from proxmox import Clients
from screens import MARKUP, button, choose, done, field, fill, look, press, row, shows_command, submit

pytestmark = pytest.mark.full

PASSPHRASE = "not in the command"
# The boot signature makes it a disk image.
DISK = (b"the first sector".ljust(510) + b"\x55\xaa").ljust(5 << 20, b"\1")


def create_repo(cluster, name):
    cluster.ctl("backup", "repo", "create", name, "--url", cluster.folder / f"repo-{name}", "--password-file", "-",
                stdin=PASSPHRASE)


def tab(page, name):
    page.get_by_role("navigation", name="Sections").get_by_role("link", name=name, exact=True).click()


def disk_of(cluster, vm):
    return cluster.folder / tomllib.loads(cluster.ctl("config", "get", f"vms/{vm}").stdout)["disks"][0]["image"]


def test_a_repository_is_added_checked_and_removed(ui):
    cluster, location = ui.cluster, str(ui.cluster.folder / "repo-nas")
    page = ui.log_in(path="/backups/repositories")
    dialog = press(page, "Add repository")
    fill(dialog, {"Name": "nas", "Type": "s3", "Location": "s3:https://s3.example.org/b", "Access key ID": "me",
                  "Secret access key": PASSPHRASE, "Encryption password": PASSPHRASE, "Repeat the password": "typo"})
    shows_command(ui, dialog, "clusterctl backup repo create nas --url s3:https://s3.example.org/b "
                  "--password-file FILE --access-key-id me --secret-key-file FILE")
    expect(button(dialog, "Add repository")).to_be_disabled()
    expect(dialog).to_contain_text("Keep this password outside the cluster")
    look(ui, "backup-repo-create")
    fill(dialog, {"Type": "directory", "Location": location, "Repeat the password": PASSPHRASE})
    dialog.get_by_text("Advanced").click()
    fill(dialog, {"Notes": MARKUP})
    button(dialog, "Add repository").click()
    expect(dialog).to_contain_text("A new repository was initialized")
    page.keyboard.press("Escape")
    expect(row(page, "nas")).to_contain_text(MARKUP)
    assert PASSPHRASE not in cluster.ctl("config", "get", "backups").stdout
    look(ui, "backup-repos")

    fill(choose(page, "Actions for nas", "Check"), {"Also download and verify all data": True})
    submit(ui, "Check", "clusterctl backup repo check nas --read-data")
    fill(choose(page, "Actions for nas", "Remove"), {"Type nas to confirm": "nas"})
    submit(ui, "Remove", "clusterctl backup repo delete nas")
    expect(row(page, "nas")).to_have_count(0)
    assert (cluster.folder / "repo-nas/config").is_file()


def test_a_job_is_created_run_edited_and_deleted(ui):
    cluster = ui.cluster
    create_repo(cluster, "jobs")
    page = ui.log_in(path="/backups/jobs")
    dialog = press(page, "Create job")
    fill(dialog, {"Name": "nightly", "Repository": "jobs", "Schedule": "0 3 29 2 *", "Daily": "7"})
    expect(button(dialog, "Create job")).to_be_disabled()
    fill(dialog, {"The cluster's configuration": True})
    command = ("clusterctl backup job create nightly --repo jobs --schedule '0 3 29 2 *' --cluster-config "
               "--keep-daily 7")
    submit(ui, "Create job", command, "backup-job-create")
    choose(page, "Actions for nightly", "Run now")
    done(page, "Run job nightly")
    expect(row(page, "nightly")).to_contain_text("Done")
    look(ui, "backup-jobs")

    dialog = choose(page, "Actions for nightly", "Edit")
    expect(field(dialog, "Daily")).to_have_value("7")
    dialog.get_by_text("Advanced").click()
    fill(dialog, {"Bandwidth (MiB/s)": "20"})
    submit(ui, "Save", f"{command} --bandwidth 20MiB --replace")
    settings = cluster.json("backup", "job", "show", "nightly")["settings"]
    assert (settings["keep"]["daily"], settings["bandwidth_bytes_s"]) == (7, 20 << 20)
    choose(page, "Actions for nightly", "Delete")
    submit(ui, "Delete", "clusterctl backup job delete nightly")
    tab(page, "Backups")
    expect(row(page, "Cluster configuration")).to_contain_text("nightly")


def test_a_failed_job_is_on_the_overview_and_a_viewer_can_change_nothing(ui):
    cluster = ui.cluster
    create_repo(cluster, "lost")
    cluster.ctl("backup", "job", "create", "doomed", "--repo", "lost", "--schedule", "0 3 29 2 *", "--cluster-config")
    (cluster.folder / "repo-lost").rename(cluster.folder / "repo-moved")
    assert cluster.ctl("backup", "job", "run", "doomed", check=False).returncode == 1
    cluster.user("reader", "viewer")
    page = ui.log_in("reader")
    page.get_by_role("link", name="The last run of backup job doomed failed").click()
    expect(row(page, "doomed")).to_contain_text("Failed")
    expect(page.get_by_role("main").get_by_role("button", name="Actions for")).to_have_count(0)
    expect(button(page, "Create job")).to_have_count(0)
    tab(page, "Backups")
    expect(page.get_by_role("alert")).to_contain_text("Repository lost cannot be read")
    (cluster.folder / "repo-moved").rename(cluster.folder / "repo-lost")


def test_a_vm_is_backed_up_proven_and_restored(machines, ui):
    create_repo(machines, "nas")
    (machines.folder / "web.raw").write_bytes(DISK)
    machines.ctl("image", "import", machines.folder / "web.raw", "--pool", "shared")
    machines.create_vm("web", 'disks = [{ image = "shared/web.raw" }]')
    page = ui.log_in(path="/backups")
    expect(page.get_by_text("1 VM has no backup")).to_be_visible()
    tab(page, "VMs")
    expect(row(page, "web")).to_contain_text("Never")
    look(ui, "backup-coverage")
    row(page, "web").get_by_role("link", name="web").click()
    press(page, "Back up now")
    submit(ui, "Back up", "clusterctl backup create web --repo nas", "backup-create")
    [backup] = machines.json("backup", "list", "web")["backups"]
    short = backup["id"][:8]
    menu, which = f"Actions for backup {short}", f"web --repo nas --id {short}"
    expect(row(page, short)).to_contain_text("Never")
    look(ui, "vm-backups")

    fill(choose(page, menu, "Verify"), {"Sign of life": "guest ready"})
    submit(ui, "Verify", f"clusterctl backup verify {which} --console 'guest ready'", "backup-verify")
    expect(row(page, short)).to_contain_text("just now")

    fill(choose(page, menu, "Restore as a new VM"), {"Name": "copy"})
    submit(ui, "Restore", f"clusterctl backup restore {which} --as copy", "backup-restore")
    assert disk_of(machines, "copy").read_bytes() == DISK

    with open(disk_of(machines, "web"), "r+b") as disk:
        disk.write(b"damaged")
    unconfirmed = machines.ctl("backup", "restore", "web", "--repo", "nas", check=False)
    assert unconfirmed.returncode == 2 and "--yes" in unconfirmed.stderr
    assert disk_of(machines, "web").read_bytes().startswith(b"damaged")
    dialog = choose(page, menu, "Restore in place")
    expect(button(dialog, "Restore")).to_be_disabled()
    fill(dialog, {"Type web to confirm": "web"})
    submit(ui, "Restore", f"clusterctl backup restore {which}")
    assert disk_of(machines, "web").read_bytes() == DISK

    machines.ctl("backup", "job", "create", "rare", "--repo", "nas", "--schedule", "0 3 29 2 *", "--vm", "web")
    assert [vm["name"] for vm in Clients(machines).api.get("cluster/backup-info/not-backed-up")] == ["copy"]

    choose(page, menu, "Delete")
    submit(ui, "Delete", f"clusterctl backup delete --repo nas --id {short}")
    expect(page.get_by_text("No backups", exact=True)).to_be_visible()
