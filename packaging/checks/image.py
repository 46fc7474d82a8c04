"""The image by itself, started as docs/reference/packages.md says."""

from .containers import Container, Host, Mount
from .support import eventually, expect, redis


def check(host: Host) -> None:
    image = host.image
    programs = sorted(path.name for path in image.root.glob("**/*bin/*"))
    expect(programs == ["dkvs-client", "dkvs-server"], f"no shell or other program: {programs}")
    owner = (image.root / "data").stat()
    expect((owner.st_uid, owner.st_gid) == image.user and owner.st_uid != 0, "/data belongs to a user other than root")

    data = Mount(host.directory("volume", image.user), "/data", False)
    key = host.directory("key-volume", image.user)
    keygen = Container(host, "keygen", image, {}, [Mount(key, "/data", False)])
    keygen.exec(*image.entrypoint, "keygen", "cluster.key")
    credential = keygen.exec(*image.entrypoint, "keygen", "--client", "shop", "--role", "write").strip()
    env = {"DKVS_REDIS": "0.0.0.0:6379", "DKVS_CLUSTER_KEY": "/key/cluster.key", "DKVS_TLS": "off"}
    container = Container(host, "image", image, env, [data, Mount(key, "/key", True)])
    for command, reply in (("SET color green", "OK"), ("GET color", "green")):
        container.start()
        eventually(lambda: container.exec(*image.health), "the image's check passes")
        expect(redis(container.address, 6379, credential, command) == reply, f"{reply} for {command}")
        expect(container.stop() == 0, "a clean stop")
