"""The web UI and /metrics with many VMs, beside other ways to read the same list. Run it with `tests/bench web`."""

import argparse
import json
import statistics
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from browser import Ui, chromium
from cluster import Api, Cluster, free_port, wait
from proxmox import Clients

ROWS = "main tbody a[href^='/vms/']"
# Records the time from the start of the navigation until the frame after the first rows.
FIRST_ROWS = """window.usable = new Promise((resolve) => new MutationObserver((_, observer) => {
    if (!document.querySelector(%r)) return;
    observer.disconnect();
    requestAnimationFrame(() => setTimeout(() => resolve(performance.now())));
}).observe(document, {childList: true, subtree: true}))""" % ROWS
# The time from an input until the frame after which the first row matches it.
FILTER = """async ([text, rows]) => {
    const input = document.querySelector("main input[type=search]");
    const began = performance.now();
    input.value = text;
    input.dispatchEvent(new Event("input", {bubbles: true}));
    do await new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve)));
    while (!document.querySelector(rows)?.textContent.includes(text));
    return performance.now() - began;
}"""
DOWNLOADED = """[...performance.getEntriesByType("navigation"), ...performance.getEntriesByType("resource")]
    .filter((entry) => !entry.name.includes("/api/")).reduce((sum, entry) => sum + entry.encodedBodySize, 0)"""


def timed(work):
    began = time.perf_counter()
    work()
    return (time.perf_counter() - began) * 1000


@contextmanager
def exporter(cluster):
    """A function that scrapes prometheus-pve-exporter, which reads the cluster through /api2/json."""
    pve, address = Clients(cluster), f"127.0.0.1:{free_port()}"
    module = {"user": pve.user, "token_name": "ci", "token_value": pve.secret, "verify_ssl": cluster.ca}
    (cluster.folder / "pve.yml").write_text(json.dumps({"default": module}))
    # Its collector `config` makes a request for each VM.
    process = subprocess.Popen(
        ["pve_exporter", "--config.file", cluster.folder / "pve.yml", "--web.listen-address", address,
         "--no-collector.config"], env=pve.environment(), stderr=subprocess.DEVNULL)
    api = Api(f"http://{address}", cluster.ca)

    def answers():
        try:
            return api.get("/").ok
        except OSError:
            return False
    try:
        wait("the exporter answers", answers)
        yield lambda: api.get(f"/pve?target={pve.node.host}:{pve.node.port}").raise_for_status()
    finally:
        process.terminate()
        process.wait()


def measure_list(browser, cluster, name):
    """Loads the list into a profile with an empty cache, and filters it."""
    ui = Ui(browser, cluster, extra_http_headers={"Authorization": cluster.admin.headers["Authorization"]})
    ui.page.add_init_script(FIRST_ROWS)
    ui.page.goto("/vms")
    result = {"list": ui.page.evaluate("window.usable"), "load": ui.page.evaluate(DOWNLOADED) / 1000}
    result["filter"] = max(ui.page.evaluate(FILTER, [name[:length], ROWS]) for length in range(1, len(name) + 1))
    ui.close()
    return result


def main():
    parser = argparse.ArgumentParser(prog="tests/bench web")
    parser.add_argument("--vms", type=int, default=5000)
    parser.add_argument("--rounds", type=int, default=7)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, Cluster(folder) as cluster:
        def create(number):
            cluster.create_vm(f"vm{number}", f'tags = ["team{number % 20}"]\nha = {{ enabled = true }}')
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(create, range(options.vms)))
        assert cluster.admin.get("/metrics").text.count("\nholdfast_vm_info{") == options.vms
        with chromium() as browser, exporter(cluster) as scrape_exporter:
            rounds = [{
                **measure_list(browser, cluster, f"vm{options.vms - 1}"),
                "cli": timed(lambda: cluster.ctl("vm", "list")),
                "scrape": timed(lambda: cluster.admin.get("/metrics").raise_for_status()),
                "exporter": timed(scrape_exporter),
            } for _ in range(options.rounds)]
    median = {key: statistics.median(one[key] for one in rounds) for key in rounds[0]}
    by_cli, by_exporter = median["list"] / median["cli"], median["scrape"] / median["exporter"]
    print(f"""{options.vms} VMs, medians of {options.rounds} rounds
first load, gzipped     {median["load"]:5.0f} kB  target 300
list usable             {median["list"]:5.0f} ms  target 1000  {by_cli:.2f} of clusterctl vm list
slowest key of a filter {median["filter"]:5.0f} ms  target 100
scrape of /metrics      {median["scrape"]:5.0f} ms  target 500   {by_exporter:.2f} of prometheus-pve-exporter""")


if __name__ == "__main__":
    main()
