"""Headless Chromium on the web UI. With HOLDFAST_UI=DIRECTORY, that build of the UI replaces the agent's."""

import os
import re
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

from cluster import LIMIT, PASSWORD
from playwright.sync_api import expect, sync_playwright

PHONE = {"width": 390, "height": 844}
DESKTOP = {"width": 1440, "height": 900}


@contextmanager
def chromium():
    expect.set_options(timeout=LIMIT * 1000 // 3)
    with sync_playwright() as playwright:
        program = Path(__file__).with_name("chromium.py")
        browser = playwright.chromium.launch(executable_path=program, args=["--disable-gpu"])
        yield browser
        browser.close()


class Ui:
    """A browser profile. It records console errors and requests to other hosts, which fail the test when it closes."""

    def __init__(self, browser, cluster, **options):
        self.cluster, self.problems, self.expected = cluster, [], []
        self.context = browser.new_context(**{
            "base_url": cluster.url, "ignore_https_errors": True, "viewport": DESKTOP, "reduced_motion": "reduce",
            "permissions": ["clipboard-read", "clipboard-write"], **options})
        self.context.set_default_timeout(LIMIT * 1000 // 3)
        self.context.on("console", self._logged)
        self.context.on("weberror", lambda error: self.problems.append(str(error.error)))
        self.context.on("request", self._requested)
        if "HOLDFAST_UI" in os.environ:
            # A replaced page has no address, so Chromium would ask before it opens a WebSocket to loopback.
            self.context.grant_permissions(["local-network-access"])
            self.context.route(re.compile(r"^https://[^/]+/(?!api/|manual/)"), self._replace)
        self.page = self.context.new_page()

    def _logged(self, message):
        if message.type == "error":
            self.problems.append(f"{message.text} {message.location.get('url', '')}")

    def _requested(self, request):
        if not request.url.startswith(("data:", "blob:", *(f"{node.url}/" for node in self.cluster.nodes))):
            self.problems.append(f"a request to {request.url}")

    def _replace(self, route):
        build = Path(os.environ["HOLDFAST_UI"])
        file = build / urlsplit(route.request.url).path.lstrip("/")
        policy = self.cluster.api().get("/").headers["content-security-policy"]
        file = file if file.is_file() else build / "index.html"
        route.fulfill(path=file, headers={"content-security-policy": policy})

    def allow(self, pattern):
        """Accepts a console error that the test provokes: Chromium logs every refused request as one."""
        self.expected.append(pattern)

    def log_in(self, user="boss", password=PASSWORD, path="/"):
        if user == "boss":
            assert self.cluster.admin
        self.page.goto(path)
        self.page.get_by_label("User name").fill(user)
        self.page.get_by_label("Password").fill(password)
        self.page.get_by_role("button", name="Log in").click()
        expect(self.page.get_by_label("User name")).to_be_hidden()
        return self.page

    def check(self, name):
        """Fails for a serious finding of axe-core or a page wider than the window. With HOLDFAST_SCREENSHOTS=DIRECTORY,
        saves a picture."""
        if "HOLDFAST_SCREENSHOTS" in os.environ:
            self.page.screenshot(path=Path(os.environ["HOLDFAST_SCREENSHOTS"]) / f"{name}.png")
        if not self.page.evaluate("'axe' in window"):
            self.page.evaluate((Path(os.environ["HOLDFAST_NPM"]) / "node_modules/axe-core/axe.min.js").read_text())
        found = self.page.evaluate("axe.run({resultTypes: ['violations']}).then(result => result.violations)")
        serious = [(it["id"], [node["html"][:200] for node in it["nodes"][:3]])
                   for it in found if it["impact"] in ("serious", "critical")]
        assert not serious, f"{name}: {serious}"
        assert self.page.evaluate("document.documentElement.scrollWidth <= innerWidth"), f"{name} scrolls sideways"

    def close(self):
        problems = [it for it in self.problems if not any(re.search(pattern, it) for pattern in self.expected)]
        self.context.close()
        assert not problems, problems
