"""compose.yaml: runs the services of the DKVS image, and validates the others."""

import json
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from .containers import Container, Host, Mount
from .support import REPOSITORY, eventually, expect, http_get, redis, run


def check(host: Host) -> None:
    project = json.loads(run("docker-compose", "--file", REPOSITORY / "compose.yaml", "config", "--format", "json"))
    services = project["services"]
    volumes = {name: host.directory(f"compose/{name}", host.image.user) for name in project["volumes"]}

    def mounts(name: str) -> list[Mount]:
        return [
            Mount(volumes.get(volume["source"], Path(volume["source"])), volume["target"], "read_only" in volume)
            for volume in services[name]["volumes"]
        ]

    def create(name: str) -> Container:
        wanted = services[name]["image"]
        expect(host.image.name.endswith(f"/{wanted}"), f"{name} uses {host.image.name}, not {wanted}")
        return Container(host, name, host.image, services[name].get("environment"), mounts(name))

    # Every `docker compose up` runs these again.
    for job in [create("key"), create("credential")] * 2:
        job.exec(*host.image.entrypoint, *services[job.name]["command"])

    servers = {name: create(name) for name in services if name.startswith("dkvs-")}
    expect(len(servers) == 3, "three servers")
    for name, server in servers.items():
        server.start(services[name].get("command") or [])
        host.publish(server)
    for name, server in servers.items():
        eventually(partial(server.exec, *host.image.health), f"{name} is healthy")

    first, _, last = servers.values()
    credential = first.exec("dkvs-server", "keygen", "/key/cluster.key", "--client", "me", "--role", "admin").strip()
    [port] = (port["target"] for port in services[last.name]["ports"])
    eventually(lambda: redis(first.address, port, credential, "SET color green"), "a write")
    eventually(lambda: redis(last.address, port, credential, "GET color") == "green", "another server has the value")

    check_prometheus(host, {mount.target: mount.source for mount in mounts("prometheus")}, servers)
    check_grafana(services, {mount.target: mount.source for mount in mounts("grafana")})


def check_prometheus(host: Host, files: dict[str, Path], servers: dict[str, Container]) -> None:
    text = files["/etc/prometheus/prometheus.yml"].read_text()
    [job] = yaml.safe_load(text)["scrape_configs"]
    inside = Path(job["authorization"]["credentials_file"])
    credential = files[str(inside.parent)] / inside.name
    expect(credential.stat().st_uid == 65534, "Prometheus's user can read its credential")
    expect(credential.read_text().startswith("dkvs1.monitor."), "Prometheus's credential reads no data")

    directory = host.directory("prometheus")
    (directory / "prometheus.yml").write_text(text.replace(str(inside), str(credential)))
    (directory / "alerts.yml").symlink_to(files["/etc/prometheus/alerts.yml"])
    run("promtool", "check", "config", directory / "prometheus.yml")

    [targets] = (config["targets"] for config in job["static_configs"])
    expect(len(targets) == len(servers), "Prometheus scrapes every server")
    for target in targets:
        name, port = target.split(":")
        headers = {"Host": target, "Authorization": f"Bearer {credential.read_text().strip()}"}
        expect("dkvs_build_info" in http_get(servers[name].address, int(port), "/metrics", headers), "metrics")


def check_grafana(services: dict[str, Any], files: dict[str, Path]) -> None:
    def provisioned(kind: str) -> Any:
        return yaml.safe_load(files[f"/etc/grafana/provisioning/{kind}/dkvs.yml"].read_text())

    [source], [port] = provisioned("datasources")["datasources"], services["prometheus"]["ports"]
    expect(source["url"] == f"http://prometheus:{port['target']}", "Grafana asks the service prometheus")
    [provider] = provisioned("dashboards")["providers"]
    home = services["grafana"]["environment"]["GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH"]
    expect(str(Path(home).parent) == provider["options"]["path"], "Grafana finds the dashboard")
    expect(json.loads(files[home].read_text())["panels"], "the dashboard has panels")
