# Packs the tree that packaging/build has staged. The programs are stripped already.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none

Name: dkvs
Version: %{dkvs_version}
Release: 1
Summary: Leaderless, replicated, durable key-value store
License: MIT OR Apache-2.0
Requires(pre): /usr/sbin/useradd, /usr/sbin/groupadd
Provides: user(dkvs), group(dkvs)

%description
DKVS keeps each key on several servers, after Amazon's Dynamo. It serves Redis
clients, HTTP and its own protocol. This package has the server and the client.

%install
cp -a "%{dkvs_tree}/." "%{buildroot}"
mkdir -p "%{buildroot}/var/lib/dkvs"

%pre
getent group dkvs >/dev/null || groupadd --system dkvs
getent passwd dkvs >/dev/null ||
    useradd --system --gid dkvs --home-dir /var/lib/dkvs --shell /sbin/nologin --comment DKVS dkvs

# A first installation starts nothing: the first start binds the data directory to the server's name.
%post
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
    [ "$1" -eq 1 ] || systemctl try-restart --no-block dkvs.service || true
fi

%preun
if [ "$1" -eq 0 ] && [ -d /run/systemd/system ]; then
    systemctl disable --now dkvs.service || true
fi

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi

%files
%defattr(-, root, root, -)
/usr/bin/dkvs-*
/usr/lib/systemd/system/dkvs.service
/usr/share/bash-completion/completions/dkvs-*
/usr/share/fish/vendor_completions.d/dkvs-*
/usr/share/zsh/site-functions/_dkvs-*
/usr/share/man/man1/dkvs-*
/usr/share/dkvs
/usr/share/doc/dkvs
%dir /etc/dkvs
%config(noreplace) /etc/dkvs/dkvs.toml
%dir %attr(0700, dkvs, dkvs) /var/lib/dkvs
