"""Debian's graphical installer, from an ISO on AHCI. Each test advances it from whichever page it shows."""

import io
from types import SimpleNamespace

import pytest
from browser import Ui, chromium
from cluster import PASSWORD
from lab import LONG, SERVER, wait
from PIL import Image
from playwright.sync_api import expect
from screen import Screen, Viewer, same

# The tests use six steps. The installer takes the lab's PXE script for a preconfiguration file, and reports an error.
PAGES = ["Choose the language to be used", "selected location will be used", "Keymap to use",
         "enter the hostname for this system", "domain name is the part", "Failed to retrieve",
         "Installation step failed"]
ANY_PAGE = "|".join(PAGES)


def advance(screen, label, action):
    """Returns the picture of the next page."""
    picture = screen.wait_for(ANY_PAGE, f"{label}-before", LONG)
    page = next(number for number, text in enumerate(PAGES) if picture.shows(text))
    action()
    return screen.wait_for(PAGES[page + 1], f"{label}-after", LONG)


def by_keyboard(viewer, label):
    return advance(viewer, label, lambda: viewer.press("enter"))


def by_tablet(viewer, label):
    return advance(viewer, label, lambda: viewer.click(*viewer.vm.button))


@pytest.fixture(scope="module")
def started(installer):
    screen = Screen(installer)
    # Later, the pointer covers the button's text.
    installer.button = screen.wait_for(f"{PAGES[0]}.*Continue", "started", 2 * LONG, pause=5).lowest("Continue")
    return installer


def test_keyboard_through_vnc(started):
    with Viewer(started) as viewer:
        by_keyboard(viewer, "keyboard")


def test_tablet_through_vnc(started):
    with Viewer(started) as viewer:
        by_tablet(viewer, "tablet")


def test_migration_midway(started):
    screen = Screen(started)
    # The page may still be incomplete.
    before = wait("the screen stands still", lambda: (first := screen.look()) is screen.look() and first)
    started.migrate()
    wait("the screen is as before the migration", lambda: same(screen.look().image, before.image))
    with Viewer(started) as viewer:
        # After the keyboard's page, the installer configures the e1000 by DHCP.
        if by_keyboard(viewer, "migrated-keyboard").shows(PAGES[3]):
            viewer.press(*"migrated")
            viewer.wait_for(" ?".join("migrated"), "migrated-hostname")
        by_tablet(viewer, "migrated-tablet")


def test_keyboard_and_tablet_through_the_browser(lab, started):
    lab.ctl("user", "create", "installer", "--role", "admin", "--password-file", "-", stdin=PASSWORD, check=False)
    url = lab.nodes[SERVER]["web"]
    site = SimpleNamespace(url=url, nodes=[SimpleNamespace(url=url)])
    with chromium() as browser:
        ui = Ui(browser, site)
        try:
            page = ui.log_in("installer", path=f"/vms/{started.name}/display")
            canvas = page.get_by_role("group", name=f"Display of {started.name}").locator("canvas")
            expect(page.get_by_role("status").get_by_text("Connected", exact=True)).to_be_visible()
            direct = Screen(started)
            width = direct.look().image.width
            expect(canvas).to_have_attribute("width", str(width))

            def capture():
                return Image.open(io.BytesIO(bytes(canvas.evaluate(
                    "async it => [...new Uint8Array(await (await new Promise(done => it.toBlob(done))).arrayBuffer())]"
                ))))

            def click():
                (x, y), scale = started.button, canvas.bounding_box()["width"] / width
                canvas.click(position={"x": x * scale, "y": y * scale})

            screen = Screen(started, capture)
            advance(screen, "browser-tablet", click)
            advance(screen, "browser-keyboard", lambda: page.keyboard.press("Enter"))
            wait("noVNC shows what `vm screenshot` does", lambda: same(screen.look().image, direct.look().image))
        finally:
            ui.page.screenshot(path=lab.results / f"{started.name}-browser.png")
        ui.close()
