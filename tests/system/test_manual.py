"""The manual: rendered by deploy/manual, served by an agent, and linked from the web UI."""

import http.client
import re
import ssl
from urllib.parse import urldefrag, urljoin

import pytest
from cluster import HERE, LIMIT, run
from playwright.sync_api import expect

TOP = HERE.parents[1]


@pytest.fixture(scope="module", autouse=True)
def book(tmp_path_factory):
    directory = tmp_path_factory.mktemp("manual") / "book"
    run(TOP / "deploy/manual", directory)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOLDFAST_MANUAL", str(directory))
        yield directory


def test_every_page_is_served_and_every_link_resolves(cluster):
    api, root = cluster.api(), f"{cluster.url}/manual/"
    from_ui = re.findall(r'"(\S+\.html\S*)"', (TOP / "node-agent/web/ui/src/shell/help.tsx").read_text())
    assert from_ui
    links, anchors = [(root, link) for link in ["index.html", *from_ui]], {}
    while links:
        source, link = links.pop()
        url, anchor = urldefrag(urljoin(source, link))
        assert url.startswith(root), f"{source} links to {link}"
        if url not in anchors:
            answer = api.get(url)
            assert answer.status_code == 200, f"{source} links to {link}"
            html = answer.text if url.endswith(".html") else ""
            anchors[url] = re.findall(r' id="([^"]+)"', html)
            # Only a link that the reader follows may lead to another host.
            html = re.sub(r'<a href="https?://', "", html)
            links += [(url, found) for found in re.findall(r'<[^<>]* (?:href|src)="([^"]+)"', html)]
        assert not anchor or anchor in anchors[url], f"{source} links to {link}"
    pages = {page.relative_to(TOP / "docs").with_suffix(".html") for page in TOP.glob("docs/**/*.md")}
    assert {f"{root}{page}".replace("README", "index") for page in pages} <= anchors.keys()


def test_help_opens_the_matching_page_and_search_finds_another(cluster, ui):
    cluster.create_vm("web")
    page = ui.log_in(path="/vms/web/snapshots")
    link = page.get_by_role("link", name="Help")
    expect(link).to_have_attribute("href", "/manual/how-to/vms.html#snapshots")
    page.get_by_role("link", name="Storage", exact=True).click()
    expect(link).to_have_attribute("href", "/manual/how-to/storage.html")
    with page.expect_popup() as opened:
        link.click()
    manual = opened.value
    expect(manual.locator("main h1")).to_have_text("Storage")
    manual.wait_for_load_state()
    manual.get_by_label("Toggle Searchbar").click()
    manual.get_by_role("searchbox").fill("certbot")
    manual.get_by_role("searchbox").press("End")
    manual.locator("#mdbook-searchresults").get_by_role("link", name="ACME").click()
    expect(manual.locator("main h1")).to_have_text("Web UI and HTTPS")
    expect(manual.locator("main mark")).to_have_text("certbot")


def test_files_are_compressed_and_revalidated_under_the_policy_of_the_ui(cluster, book):
    api = cluster.api()
    index = api.get("/manual")
    assert (index.url, index.content) == (f"{cluster.url}/manual/", (book / "index.html").read_bytes())
    assert index.headers["Content-Security-Policy"] == api.get("/").headers["Content-Security-Policy"]
    [file] = book.glob("searchindex*.js")
    path = f"/manual/{file.name}"
    packed, plain = api.get(path), api.get(path, headers={"Accept-Encoding": "identity"})
    assert (packed.headers["Content-Encoding"], plain.headers.get("Content-Encoding")) == ("gzip", None)
    assert packed.content == plain.content == file.read_bytes()
    assert api.get(path, headers={"If-None-Match": packed.headers["ETag"]}).status_code == 304
    assert api.get(path, headers={"If-None-Match": index.headers["ETag"]}).status_code == 200


def test_only_files_of_the_book_are_served(cluster, book):
    outside, node = book.parent / "outside.txt", cluster.nodes[0]
    outside.write_text("not a page")
    # requests would normalize the paths.
    context = ssl.create_default_context(cafile=cluster.ca)
    connection = http.client.HTTPSConnection(node.host, node.port, context=context, timeout=LIMIT)
    for name in ["gone.html", "how-to", "../outside.txt", "how-to/../../outside.txt", "%2e%2e%2foutside.txt", outside]:
        connection.request("GET", f"/manual/{name}")
        answer = connection.getresponse()
        assert answer.status == 404 and b"no such page" in answer.read(), name
    connection.close()


def test_a_node_without_the_manual_says_how_to_install_it(cluster, book):
    moved = book.rename(book.with_name("moved"))
    try:
        answer = cluster.api().get("/manual/how-to/vms.html")
    finally:
        moved.rename(book)
    assert answer.status_code == 404 and "not installed" in answer.text and "deploy/manual" in answer.text
