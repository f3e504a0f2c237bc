"""Random firewall documents and packets, and what `firewall explain` says about them."""

import json
import os
from collections import Counter

import packets
from cluster import wait
from guests import settle, source_port, token

# A failure names its seed. HOLDFAST_FIREWALL_SEEDS=100 tries more of them.
SEEDS = range(int(os.environ.get("HOLDFAST_FIREWALL_SEEDS", "4")))
PORTS = [21, 22, 23, 80, 7999, 8000, 8099, 8100]


def toml(value):
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {toml(inner)}" for key, inner in value.items()) + " }"
    if isinstance(value, list):
        return "[" + ", ".join(map(toml, value)) + "]"
    return json.dumps(value)


def document(**keys):
    return "".join(f"{key} = {toml(value)}\n" for key, value in keys.items())


def confirm(cluster):
    if cluster.json("firewall", "status").get("pending"):
        cluster.ctl("firewall", "confirm")


def write(cluster, documents):
    """Stores files under firewall/, confirms them, and waits until the nodes have them."""
    for name, keys in documents.items():
        cluster.put(f"firewall/{name}.toml", document(**keys))
    confirm(cluster)
    settle(cluster)


def random_rule(chance, peers):
    rule = {"direction": chance.choice(["in", "out"]), "action": chance.choice(["accept", "drop"])}
    if protocol := chance.choice(["tcp", "udp", "udp", "icmp", None]):
        rule["protocol"] = protocol
    if protocol in ("tcp", "udp"):
        if chance.random() < 0.7:
            rule["ports"] = chance.sample([22, 80, "21-22", "8000-8099", "1-1023"], chance.randint(1, 3))
        if chance.random() < 0.15:
            rule["source_ports"] = [chance.choice(["10000-19999", "1-9999"])]
    for key in ["source", "destination"]:
        if chance.random() < 0.4:
            rule[key] = chance.sample(peers, chance.randint(1, 3))
    if "source" in rule and "destination" in rule:
        # Ends without a common IP version are refused.
        rule["destination"] = list(dict.fromkeys([*rule["destination"], "set:empty"]))
    if chance.random() < 0.1:
        rule["disabled"] = True
    return rule


def random_policy(chance, peers, selectors=({},)):
    """It uses the group `shared`. Each rule gets the keys of one of `selectors`."""
    rules = [random_rule(chance, peers) for _ in range(chance.randint(2, 5))]
    rules.insert(chance.randrange(len(rules) + 1), {"group": "shared"})
    defaults = {key: chance.choice(["accept", "drop"])
                for key in ["default_in", "default_out"] if chance.random() < 0.5}
    return {**defaults, "rules": [{**rule, **chance.choice(selectors)} for rule in rules]}


def random_shared(chance, addresses, peers):
    """The sets `some` and `empty`, and the group `shared`."""
    return {"sets": {"some": {"addresses": chance.sample(addresses, 3)}, "empty": {"addresses": []}},
            "groups": {"shared": {"rules": [random_rule(chance, peers) for _ in range(2)]}}}


class Probe:
    """The first packet of a new connection."""

    def __init__(self, chance, source, destination, protocols=("tcp", "udp", "icmp")):
        self.mark, protocol, number = token(), chance.choice(protocols), source_port()
        self.fields = {"protocol": protocol, "source": source, "destination": destination}
        if protocol == "icmp":
            self.content = packets.echo(source, destination, number, self.mark)
        else:
            self.fields.update(source_port=number, port=chance.choice(PORTS))
            build = packets.syn if protocol == "tcp" else packets.udp
            self.content = build(source, destination, number, self.fields["port"], self.mark)

    def explain(self, cluster, scope, direction):
        kind, name = scope.split("/")
        if kind == "node":
            # The node's rules may drop HTTPS.
            flags = [f"--{key.replace('_', '-')}={value}" for key, value in self.fields.items()]
            return cluster.json("firewall", "explain", "--node", name, direction, *flags)
        query = {"scope": scope, "direction": direction, **self.fields}
        response = cluster.admin.get("/api/v1/firewall/explain", params=query)
        assert response.ok, response.text
        return response.json()


def counters(cluster):
    """Packets by scope and position, of the rules for TCP and UDP. The kernels send other packets of their own."""
    shown = wait("all nodes report", lambda: not (view := cluster.json("firewall", "show"))["warnings"] and view)
    return Counter({(rules["scope"], counted["position"]): counted["packets"]
                    for rules in shown["lists"] for counted in rules["rules"]
                    if counted["rule"]["protocol"] in ("tcp", "udp")})


def deciding_rules(explanation):
    return [(decision["scope"], decision["position"]) for decision in explanation["decisions"]
            if decision["cause"] == "rule" and decision["rule"]["protocol"] in ("tcp", "udp")]
