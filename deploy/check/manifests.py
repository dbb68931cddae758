"""Checks rendered manifests and systemd units against rules that the schemas do not
cover. Prints their command lines, so that the program itself can validate the flags."""

import glob
import json
import os
import shlex
import sys

import yaml

PROGRAM = "rocketcycle/rpg"
JOBS = ("Job", "CronJob")
faults = []


def fault(where, text):
    faults.append(f"{where}: {text}")


def pods(documents):
    for d in documents:
        template = d.get("spec", {}).get("jobTemplate", d).get("spec", {}).get("template")
        if template:
            yield f"{d['kind']} {d['metadata']['name']}", d, template


def check_pod(where, kind, spec):
    security = spec.get("securityContext", {})
    if not security.get("runAsNonRoot") or not security.get("runAsUser"):
        fault(where, "runs as root")
    if security.get("seccompProfile", {}).get("type") != "RuntimeDefault":
        fault(where, "has no seccomp profile")
    if spec.get("automountServiceAccountToken") is not False:
        fault(where, "mounts a service account token that it does not need")
    for c in spec.get("initContainers", []) + spec["containers"]:
        own = c.get("securityContext", {})
        if own.get("allowPrivilegeEscalation") is not False or own.get("capabilities", {}).get("drop") != ["ALL"]:
            fault(where, "has privileges")
        ours = c["image"].split(":")[0] == PROGRAM
        if ours and own.get("readOnlyRootFilesystem") is not True:
            fault(where, "may write to its root file system")
        for what in ("requests", "limits"):
            if not {"cpu", "memory"} <= c.get("resources", {}).get(what, {}).keys():
                fault(where, f"has no cpu and memory {what}")
        if kind not in JOBS:
            needed = ["readinessProbe", "livenessProbe"] + (["startupProbe"] if ours else [])
            names = {p["name"] for p in c.get("ports", [])}
            for probe in needed:
                if probe not in c:
                    fault(where, f"has no {probe}")
                    continue
                for ask in ("httpGet", "tcpSocket"):
                    port = c[probe].get(ask, {}).get("port")
                    if isinstance(port, str) and port not in names:
                        fault(where, f"its {probe} uses the undeclared port {port}")
        if ours and "command" not in c:
            listed = {str(p["containerPort"]) for p in c.get("ports", [])}
            heard = {a.rsplit(":", 1)[1] for a in c["args"] if a.startswith("0.0.0.0:")}
            configured = {"11370", "11371"} if "edge" in c["args"] else set()
            if listed != heard | configured:
                fault(where, f"declares the ports {sorted(listed)}, but listens on {sorted(heard | configured)}")
            print(json.dumps(c["args"]))


def matches(selector, labels):
    return all(labels.get(k) == v for k, v in selector["matchLabels"].items())


def check_peers(where, container, labels, policies):
    """A process that its peers cannot reach still works, only slowly, so nothing else would notice."""
    flags = dict(a.split("=", 1) for a in container["args"] if "=" in a)
    allowed = {
        (f"$(POD_IP):{port['port']}", port.get("protocol", "TCP"))
        for policy in policies if matches(policy["podSelector"], labels)
        for rule in policy["ingress"]
        if any(matches(peer["podSelector"], labels) for peer in rule.get("from", []) if "podSelector" in peer)
        for port in rule["ports"]
    }
    for flag, protocol in (("--gossip-listen", "TCP"), ("--gossip-listen", "UDP"), ("--tunnel-listen", "TCP")):
        if (flags.get(flag), protocol) not in allowed:
            fault(where, f"other Pods cannot reach its {flag} over {protocol}")


def check_manifests(path):
    documents = [d for d in yaml.safe_load_all(open(path)) if d]
    budgets = [d["spec"]["selector"] for d in documents if d["kind"] == "PodDisruptionBudget"]
    services = [d for d in documents if d["kind"] == "Service"]
    configs = {d["metadata"]["name"] for d in documents if d["kind"] == "ConfigMap"}
    policies = [d["spec"] for d in documents if d["kind"] == "NetworkPolicy"]
    has_proxy = any(d["kind"] == "Deployment" and d["metadata"]["name"] == "rpg-proxy" and d["spec"]["replicas"] for d in documents)
    seen = set()
    for where, d, template in pods(documents):
        spec = template["spec"]
        where = f"{os.path.basename(path)}: {where}"
        check_pod(where, d["kind"], spec)
        labels = template["metadata"]["labels"]
        for volume in spec.get("volumes", []):
            name = volume.get("configMap", {}).get("name")
            if name and name not in configs:
                fault(where, f"mounts the config map {name}, which is not rendered")
        if d["kind"] in JOBS:
            continue
        if has_proxy and "--allow-unauthenticated" in spec["containers"][0].get("args", []):
            fault(where, "is open to everyone who can reach the proxy")
        if spec["containers"][0]["image"].split(":")[0] == PROGRAM:
            check_peers(where, spec["containers"][0], labels, policies)
        seen.add(labels["app.kubernetes.io/component"])
        if d["kind"] == "Deployment" and sum(matches(b, labels) for b in budgets) != 1:
            fault(where, "must have exactly one disruption budget")
    for s in services:
        if s["spec"]["selector"]["app.kubernetes.io/component"] not in seen:
            fault(f"Service {s['metadata']['name']}", "selects nothing")
    if not {"process", "storage", "edge", "admin", "portal", "proxy"} <= seen:
        fault(path, f"has only the roles {sorted(seen)}")


def check_units(folder):
    for path in sorted(glob.glob(os.path.join(folder, "*.service"))):
        found = [line.split("=", 1)[1] for line in open(path) if line.startswith("ExecStart=")]
        if not found:
            fault(path, "starts nothing")
        for line in found:
            words = shlex.split(line.strip().replace("%i", "1"))
            print(json.dumps(words[1:]))


def main():
    for path in sys.argv[2:]:
        check_manifests(path)
    check_units(sys.argv[1])
    for f in faults:
        print(f, file=sys.stderr)
    sys.exit(1 if faults else 0)


main()
