"""The Helm chart: runs the rendered pods as a kubelet would."""

import dataclasses
import json
import os
import re
import shutil
import tomllib
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from .containers import Container, Host, Mount
from .support import PACKAGING, Failed, eventually, expect, http_get, redis, run

CHART = PACKAGING / "helm/dkvs"
NAMESPACE = "shop"
IMAGE = {"image": {"repository": "dkvs"}}
VALUES = {**IMAGE, "settings": {"tls": "off", "table_bytes_max": 16777216, "revoked": ["blog"]}}


def check(host: Host) -> None:
    validate(host)
    cluster = Cluster(host, render(host, {**VALUES, "replicas": 4}))

    # A pod that waits for its cluster stops when asked to, and starts again on the same volume.
    early = cluster.start(3)
    eventually(lambda: "waiting for the cluster" in early.log(), "the fourth pod waits")
    expect(early.stop() == 130, "SIGTERM ends a start")

    # All start at once, and find each other's names only after that.
    pods = [cluster.start(number) for number in range(4)]
    for pod in pods[:3]:
        cluster.wait_for_probes(pod)
    for pod in pods:
        host.publish(pod)
    cluster.wait_for_probes(pods[3])
    eventually(lambda: cluster.has_settled(pods[0], 4), "the fourth pod has joined")
    eventually(lambda: cluster.redis(pods[3], "SET color green"), "a write")
    cluster.client(pods[3], "put", "color", "green")

    # A founder and the later pod come back at other addresses.
    for number in (0, 3):
        expect(pods[number].stop() == 0, "a clean stop")
        pods[number] = cluster.start(number)
        cluster.wait_for_probes(pods[number])
        host.publish(pods[number])
    for pod in pods:
        eventually(partial(cluster.client, pod, "get", "-r", "3", "color"), "all owners answer")
        eventually(partial(cluster.redis, pod, "GET color"), "every front end has the value")
    http_get(pods[0].address, 8080, "/health", {"Host": f"{cluster.name}.{NAMESPACE}.svc:8080"})


def render(host: Host, values: dict[str, Any]) -> dict[str, list[Any]]:
    """Returns the chart's objects by their kind."""
    file = host.work / "values.json"
    file.write_text(json.dumps(values))
    objects: dict[str, list[Any]] = {}
    for found in yaml.safe_load_all(run("helm", "template", "cache", CHART, "-n", NAMESPACE, "--values", file)):
        objects.setdefault(found["kind"], []).append(found)
    return objects


def validate(host: Host) -> None:
    run("helm", "lint", "--strict", CHART, "--set", "image.repository=dkvs,settings.tls=off")
    for values, reason in (
        ({"tlsSecret": "certificate"}, "set image.repository"),
        (IMAGE, "set tlsSecret"),
        ({**VALUES, "tlsSecret": "certificate"}, "remove one of the two"),
        ({**VALUES, "replicas": 2}, "replicas is below founders"),
    ):
        try:
            render(host, values)
        except Failed as error:
            expect(reason in str(error), f"{reason}, not {error}")
        else:
            raise Failed(f"the chart accepts {values}")

    # Helm reads YAML 1.1, where n and off are booleans.
    file = host.work / "values.yaml"
    file.write_text("image: {repository: dkvs}\nsettings: {n: 2, log: off, redis: off, tls: off, sloppy: false}\n")
    rendered = run("helm", "template", CHART, "--values", file, "--show-only", "templates/configmap.yaml")
    settings = tomllib.loads(yaml.safe_load(rendered)["data"]["dkvs.toml"])
    expected = {"n": 2, "log": "off", "redis": "off", "tls": "off", "sloppy": False, "table_bytes_max": 256 << 20}
    expect(expected.items() <= settings.items() and "false" not in settings, f"{expected}, not {settings}")

    limited = render(host, {**IMAGE, "settings": {"tls": "off"}, "resources": {"limits": {"memory": "8Gi"}}})
    expect("table_bytes_max" not in limited["ConfigMap"][0]["data"]["dkvs.toml"], "a limit sizes the cache")

    other = render(host, {**IMAGE, "tlsSecret": "certificate", "antiAffinity": "preferred"})
    settings = tomllib.loads(other["ConfigMap"][0]["data"]["dkvs.toml"])
    expect("tls_cert" in settings and "tls" not in settings, "a secret turns TLS on")
    [stateful_set] = other["StatefulSet"]
    expect(stateful_set["spec"]["podManagementPolicy"] == "Parallel", "pods start in parallel")
    ready = stateful_set["spec"]["template"]["spec"]["containers"][0]["readinessProbe"]
    expect((ready["successThreshold"] - 1) * ready["periodSeconds"] >= 10, "an update waits after each pod")
    labels = stateful_set["spec"]["template"]["metadata"]["labels"]
    selectors = [service["spec"]["selector"] for service in other["Service"]]
    selectors += [kind[0]["spec"]["selector"]["matchLabels"] for kind in ([stateful_set], other["PodDisruptionBudget"])]
    expect(all(selector.items() <= labels.items() for selector in selectors), "all selectors match the pods")


class Cluster:
    def __init__(self, host: Host, objects: dict[str, list[Any]]) -> None:
        self.host = host
        [stateful_set], [self.config_map] = objects["StatefulSet"], objects["ConfigMap"]
        self.name, self.service = stateful_set["metadata"]["name"], stateful_set["spec"]["serviceName"]
        [headless] = (found["spec"] for found in objects["Service"] if found["metadata"]["name"] == self.service)
        expect(headless["clusterIP"] == "None" and headless["publishNotReadyAddresses"], "unready pods have names")
        self.pod = stateful_set["spec"]["template"]["spec"]
        [self.container] = self.pod["containers"]
        expect(host.image.name.endswith(f"/{self.container['image']}"), f"the chart uses {host.image.name}")
        self.ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}

        context = self.pod["securityContext"]
        self.image = dataclasses.replace(host.image, user=(context["runAsUser"], context["runAsGroup"]))
        self.owner = (0, context["fsGroup"])
        self.key, server = host.work / "cluster.key", host.image.root / "usr/bin/dkvs-server"
        run(server, "keygen", self.key)
        self.credential = run(server, "keygen", self.key, "--client", "me", "--role", "admin").strip()
        self.volumes = {volume["name"]: self.project(volume) for volume in self.pod["volumes"]}
        self.claims: dict[int, Path] = {}

    def project(self, volume: dict[str, Any]) -> Path:
        """Writes a secret or a config map, whose files are links into a hidden directory."""
        files = self.host.directory(f"chart/{volume['name']}/..data")
        if "secret" in volume:
            key = shutil.copyfile(self.key, files / "cluster.key")
            os.chown(key, *self.owner)
            key.chmod(volume["secret"].get("defaultMode", 0o644))
        else:
            expect(volume["configMap"]["name"] == self.config_map["metadata"]["name"], "the config map exists")
            for name, text in self.config_map["data"].items():
                (files / name).write_text(text)
        for file in files.iterdir():
            (files.parent / file.name).symlink_to(f"..data/{file.name}")
        return files.parent

    def start(self, number: int) -> Container:
        name = f"{self.name}-{number}"
        if number not in self.claims:
            self.claims[number] = self.host.directory(f"chart/claim-{number}", self.owner, 0o2775)
        env: dict[str, str] = {}
        for variable in self.container["env"]:
            if "valueFrom" in variable:
                env[variable["name"]] = {"metadata.name": name}[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            else:
                env[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], variable["value"])
        sources = {**self.volumes, "data": self.claims[number]}
        mounts = [
            Mount(sources[mount["name"]], mount["mountPath"], mount.get("readOnly", False))
            for mount in self.container["volumeMounts"]
        ]
        pod = Container(self.host, f"{name}.{self.service}.{NAMESPACE}.svc.cluster.local", self.image, env, mounts)
        pod.start(self.container.get("args", []))
        return pod

    def wait_for_probes(self, pod: Container) -> None:
        for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
            probe = self.container[kind]["httpGet"]
            eventually(partial(http_get, pod.address, self.ports[probe["port"]], probe["path"]), f"{pod.name}: {kind}")

    def redis(self, pod: Container, command: str) -> str:
        return redis(pod.address, self.ports["redis"], self.credential, command)

    def client(self, pod: Container, *arguments: str) -> str:
        """As `kubectl exec` runs it, with only the pod's environment."""
        return pod.exec("dkvs-client", *arguments)

    def has_settled(self, pod: Container, servers: int) -> bool:
        return f": {servers} servers; 3 copies" in self.client(pod, "cluster", "status")
