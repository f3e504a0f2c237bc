"""What the tests of metrics, events and notifications share."""

from prometheus_client.parser import text_string_to_metric_families


def fail_a_task(cluster, vm, node=None):
    """Takes a snapshot of a new VM whose disk has disappeared. Returns the task."""
    image = cluster.folder / f"{vm}-disk"
    image.write_bytes(b"\1" * (1 << 20))
    cluster.ctl("image", "import", image, "--pool", "shared", "--name", image.name, "--kind", "disk")
    cluster.create_vm(vm, f'disks = [{{ image = "shared/{image.name}" }}]', node=node)
    [stored] = (cluster.folder / "shared").rglob(image.name)
    stored.unlink()
    assert cluster.ctl("vm", "snapshot", "create", vm, "first", check=False).returncode != 0
    [task] = [task for task in cluster.admin.get("/api/v1/tasks").json()["tasks"] if task["subject"] == vm]
    assert task["state"] == "failed", task
    return task


def granted(cluster, user, grant):
    """A session of a new user who has only a viewer's grant, such as `tag = "a"`."""
    cluster.user(user)
    cluster.put(f"access/users/{user}.toml", f'grants = [{{ role = "viewer", {grant} }}]\n')
    return cluster.api(cluster.token(user))


class Scrape:
    def __init__(self, api, url=""):
        answer = api.get(url + "/metrics")
        assert answer.status_code == 200, answer.text
        self.text = answer.text
        self.samples = [sample for family in text_string_to_metric_families(self.text) for sample in family.samples]

    def find(self, metric, **labels):
        return [it for it in self.samples if it.name == "holdfast_" + metric and labels.items() <= it.labels.items()]

    def value(self, metric, **labels):
        """None if there is no such sample."""
        found = self.find(metric, **labels)
        assert len(found) <= 1, found
        return found[0].value if found else None
