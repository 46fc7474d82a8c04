"""The files of the archive, the .deb and the .rpm."""

from .containers import Host
from .support import PACKAGING, expect, run


def check(host: Host) -> None:
    out = host.work / "out"
    expect(run("sha256sum", "--check", "SHA256SUMS", cwd=out).count(": OK") == 4, "four files with checksums")

    unpacked = host.directory("archive")
    run("tar", "-xf", host.package("*.tar.gz"), "-C", unpacked, "--strip-components=1")
    version = host.image.name.rsplit(":", 1)[1]
    for program in ("dkvs-server", "dkvs-client"):
        expect(run(unpacked / "bin" / program, "--version").split()[:2] == [program, version], f"{program} {version}")

    deb, rpm = host.package("*.deb"), host.package("*.rpm")
    expect(run("dpkg-deb", "--info", deb, "conffiles") == "/etc/dkvs/dkvs.toml\n", "the .deb has a conffile")
    expect("libc6 (>= 2." in run("dpkg-deb", "--field", deb, "Depends"), "the .deb names its C library")
    query = ["rpm", "--dbpath", str(host.directory("rpmdb"))]
    run(*query, "--checksig", rpm)
    rpm_files = run(*query, "-qp", "--queryformat", "[%{FILENAMES} %{FILEUSERNAME} %{FILEFLAGS:fflags}\n]", rpm)
    expect("/etc/dkvs/dkvs.toml root cn\n" in rpm_files, "the .rpm keeps edited settings")
    expect("/var/lib/dkvs dkvs" in rpm_files, "the .rpm gives the data directory to its user")

    for kind, files in (("deb", run("dpkg-deb", "--contents", deb)), ("rpm", rpm_files)):
        expect("/usr/lib/systemd/system/dkvs.service" in files, f"the .{kind} has the unit")
        for program in ("dkvs-server", "dkvs-client"):
            for path in ("/usr/bin/{}", "/man1/{}.1.gz", "/completions/{}", "/{}.fish", "/_{}"):
                expect(path.format(program) in files, f"the .{kind} has {path.format(program)}")

    for script in ("postinst", "prerm", "postrm"):
        expect(run("dpkg-deb", "--info", deb, script) == (PACKAGING / "deb" / script).read_text(), f"the {script}")
