"""One list of stories for all clients. `DKVS_PUPPET` is the command of the program that makes their calls."""

import json
import os
import shlex
import signal
import subprocess
import time
import unittest
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from servers import Cluster, Datacenters, LossyProxy, Nginx, PathProxy, context_after_crashes

PATIENCE = 60


class Failure(Exception):
    def __init__(self, error, text, operation):
        super().__init__(f"{error}: {text}")
        self.operation = operation


class Puppet:
    """A client in a process of its own. `puppet.NAME(...)` makes the call `NAME` there."""

    def __init__(self):
        command = shlex.split(os.environ["DKVS_PUPPET"])
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def __getattr__(self, call):
        def ask(*arguments, **options):
            print(json.dumps([call, arguments, options]), file=self.process.stdin, flush=True)
            answer = json.loads(self.process.stdout.readline())
            if "error" in answer:
                raise Failure(**answer)
            return answer["result"]

        return ask


def until(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, "waited in vain"
        time.sleep(0.02)


def surely(write, *arguments, **options):
    """Repeats a write that a busy machine has left unknown."""
    while True:
        try:
            return write(*arguments, **options)
        except Failure as failure:
            if "UnknownOutcome" not in str(failure):
                raise


class Story(unittest.TestCase):
    def client(self, urls, **options):
        puppet = Puppet()
        self.enterContext(puppet.process)
        self.addCleanup(puppet.process.kill)
        puppet.connect(urls, **{"timeout": PATIENCE, **options})
        return puppet

    def fails(self, pattern):
        return self.assertRaisesRegex(Failure, pattern)

    def meanwhile(self, call, *arguments, **options):
        pool = ThreadPoolExecutor(1)
        self.addCleanup(pool.shutdown, wait=False)
        return pool.submit(call, *arguments, **options)


class Healthy(Story):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster())
        cls.urls = cls.cluster.urls

    def test_keys_and_values_are_any_bytes(self):
        client = self.client(self.urls)
        for key, value in [("a/b?c=%41#d +", "text"), ("..", ""), (".", "\xff\x00"), ("\xff\n", "x" * 2_000_000)]:
            surely(client.key, "put", key, value, n=3, w=3, durability="fsync", ttl=600)
            self.assertEqual(client.key("get", key, r=1)["siblings"], [value])
            surely(client.key, "delete", key)
            self.assertEqual(client.key("get", key)["siblings"], [])

    def test_keys_pass_unchanged_through_a_proxy_below_a_path(self):
        direct, proxied = self.client(self.urls), self.client([PathProxy(self.urls[0]).url + "/dkvs/"])
        for key in ["x/../y", "x//y", "...", "x~2Fy", "x%2Fy"]:
            proxied.key("put", key, key)
            proxied.item("put", key, "..", key)
            proxied.register("set", key, key)
            self.assertEqual([direct.value(key), direct.register("get", key)["value"]], [key, key])
            self.assertEqual(direct.range(key), [["..", [key]]])

    def test_only_a_value_above_the_limit_is_refused_and_that_is_known(self):
        client = self.client(self.urls)
        surely(client.put_many, "long", {"a": "1", "b": "x" * (7 << 20), "c": "3"})
        self.assertEqual(len(client.item("get", "long", "b")["siblings"][0]), 7 << 20)
        for _ in range(3):
            with self.fails("InvalidRequestError.*bytes"):
                client.key("put", "long", "x" * 9_000_000)

    def test_an_update_keeps_the_expiry_unless_it_names_another(self):
        def expiry(path):
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{self.urls[0]}/v2/{path}") as got:
                return int(got.headers["DKVS-Expires-Ms"] or 0)

        client = self.client(self.urls)
        client.key("put", "session", "short", context="none", ttl=300)
        client.key("put", "session", "long", context="none", ttl=600)
        client.item("put", "session", "session", "new", ttl=600)
        client.register("set", "session", "new", ttl=600)
        paths = {"key": "keys/session", "item": "items/session/session", "register": "registers/1/session"}
        for kind, path in paths.items():
            with self.subTest(kind):
                before = expiry(f"{path}?latest" if kind == "key" else path)
                self.assertAlmostEqual(before / 1_000, time.time() + 600, delta=PATIENCE)
                client.touch(kind, "session")
                self.assertEqual(expiry(path), before)
                client.touch(kind, "session", ttl=6_000)
                self.assertGreater(expiry(path), before)

    def test_a_context_replaces_only_the_siblings_that_were_read(self):
        client = self.client(self.urls)
        absent = client.key("get", "cart")["context"]
        for value in ["milk", "\xff", "milk"]:
            client.key("put", "cart", value, context=absent)
        both = client.key("get", "cart", r=3)
        self.assertEqual(sorted(both["siblings"]), ["milk", "\xff"])
        with self.fails("SiblingsError"):
            client.value("cart")
        client.key("put", "cart", "late", context=absent)
        client.key("delete", "cart", context=both["context"])
        self.assertEqual(set(client.key("get", "cart", r=3)["siblings"]), {"late", None})
        self.assertEqual(client.append("cart", "tea"), "late,tea")
        self.assertIsNone(client.clear("cart"))
        self.assertIsNone(client.value("cart"))

    def test_a_key_with_the_longest_context_is_read_written_and_watched_also_behind_nginx(self):
        nginx = self.enterContext(Nginx(self.cluster))
        until(nginx.is_listening)
        for key, url in [("direct", self.urls[0]), ("nginx", nginx.url), ("below", nginx.url + "/dkvs")]:
            with self.subTest(key):
                client = self.client([url], ca_file=nginx.ca_file)
                # Each of the three servers may add an entry of its own.
                written = client.key("put", key, "a", context=context_after_crashes(key.encode(), 4_096 - 3))
                got = client.key("get", key, after=written)
                self.assertEqual(got["siblings"], ["a"])
                self.assertGreater(len(got["context"]), 163_000)
                self.assertEqual(client.append(key, "b"), "a,b")
                client.watch("key", key, after=got["cursor"])
                client.key("delete", key, context=client.next()["context"])
                self.assertIsNone(client.value(key))

    def test_counters_sets_and_hashes_merge(self):
        client = self.client(self.urls)
        for call, result in [
            (("add", "merged/n", 5), 5),
            (("add", "merged/n"), 6),
            (("count", "merged/n"), 6),
            (("add_members", "merged/s", "tea", "\0", "milk"), 3),
            (("remove_members", "merged/s", "tea", "rum"), 1),
            (("members", "merged/s"), ["\0", "milk"]),
            (("set_fields", "merged/h", {"milk": "2", "note": ""}), 2),
            (("add_to_field", "merged/h", "milk", -3), -1),
            (("remove_fields", "merged/h", "note"), 1),
            (("fields", "merged/h"), [["milk", "-1"]]),
        ]:
            self.assertEqual(client.merging(*call, w=3, ttl=600), result, call)
        with self.assertRaisesRegex(Exception, "InvalidRequestError.*another type"):
            client.merging("add", "merged/s")
        self.assertEqual([client.merging("delete", f"merged/{name}") for name in "nshx"], [True, True, True, False])

    def test_items_come_in_order_with_their_siblings(self):
        client = self.client(self.urls)
        room = "a/\xff"
        for sort_key, value in [("\xff b+", "1"), ("..", ""), ("\xff b+", "\xfe"), ("\xff\xff", "2")]:
            client.item("put", room, sort_key, value, context="none")
        self.assertEqual([key for key, _ in client.range(room, reverse=True)], ["\xff\xff", "\xff b+", ".."])
        [(_, siblings)] = client.range(room, prefix="\xff b+", r=3)
        self.assertEqual(sorted(siblings), ["1", "\xfe"])
        [first] = client.item("page", room, limit=1)["items"]
        client.item("delete", room, "..", context=first["context"])
        self.assertEqual([client.item("get", room, "..")["siblings"], client.key("get", room)["siblings"]], [[], []])

    def test_long_ranges_are_written_read_and_deleted_in_parts(self):
        client = self.client(self.urls)
        values = {f"{number:04}": "x" * (900 if number < 1_000 else 1) for number in range(2_100)}
        surely(client.put_many, "log", values, ttl=600)
        self.assertEqual(client.range("log", limit=2_050), [[key, [values[key]]] for key in values][:2_050])
        cursor = client.item("page", "log", min="2000", limit=99)["next"]
        self.assertEqual(client.range("log", min="2000", cursor=cursor), [["2099", ["x"]]])
        for pattern, mistake in [
            ("InvalidRequestError.*another range", lambda: client.range("other", cursor=cursor)),
            ("InvalidRequestError.*swap", lambda: client.range("log", min="2", below="1")),
            ("InvalidRequestError.*prefix is empty", lambda: client.item("delete_range", "log", prefix="")),
            ("TypeError", lambda: client.item("delete_range", "log", max=None)),
        ]:
            with self.subTest(pattern), self.fails(pattern):
                mistake()
        self.assertEqual(client.item("delete_range", "log", limit=3), 3)
        surely(client.item, "delete_range", "log", below="2098")
        self.assertEqual([key for key, _ in client.range("log")], ["2098", "2099"])
        self.assertEqual(client.item("delete_range", "log", all=True), 2)

    def test_a_mistake_gets_its_reason_and_changes_nothing(self):
        client = self.client(self.urls)
        client.key("put", "kept", "old", context="none")
        client.register("set", "kept", "old")
        for pattern, mistake in [
            ("InvalidRequestError.*is empty", lambda: client.key("put", "kept", "new", context="")),
            ("InvalidRequestError.*get the key again", lambda: client.key("put", "kept", "new", context="00")),
            ("InvalidRequestError.*contxt", lambda: client.key("put", "kept", "new", contxt="none")),
            ("InvalidRequestError.*key is empty", lambda: client.key("get", "")),
            ("TypeError", lambda: client.register("set", "kept", "new", if_verson=1)),
            ("TypeError", lambda: client.register("set", "kept", "new", if_version=None)),
            ("TypeError", lambda: client.register("set", "kept", 7)),
            ("InvalidRequestError.*integer", lambda: client.register("add", "kept", 1)),
            ("InvalidRequestError.*no lock", lambda: client.lock("kept")),
            ("InvalidRequestError.*URL", lambda: self.client(["127.0.0.1:8080"])),
            ("InvalidRequestError(?!.*cret).*URL", lambda: self.client(["http://me:s3cret/s3cret@127.0.0.1"])),
            ("InvalidRequestError(?!.*cret).*URL", lambda: self.client(["redis://127.0.0.1?password=s3@cret"])),
            ("InvalidRequestError.*URL", lambda: self.client([self.urls[0] + "/wrong"]).key("get", "kept")),
            ("InvalidRequestError.*URL", lambda: self.client([self.urls[0] + "/wrong"]).register("get", "kept")),
        ]:
            with self.subTest(pattern), self.fails(pattern):
                mistake()
        self.assertEqual([client.value("kept"), client.register("get", "kept")["value"]], ["old", "old"])

    def test_a_register_changes_only_if_its_condition_holds(self):
        client = self.client(self.urls)
        self.assertEqual(client.register("get", "mode"), {"value": None, "version": 0})
        first = client.register("set", "mode", "slow", if_absent=True)
        second = client.register("set", "mode", "fast", if_version=first)
        for condition in [{"if_absent": True}, {"if_version": first}, {"if_version": 0}]:
            with self.fails("ConflictError"):
                client.register("set", "mode", "wrong", **condition)
        self.assertEqual(client.register("get", "mode"), {"value": "fast", "version": second})
        self.assertIs(client.register("delete", "mode", if_version=second), True)
        self.assertIs(client.register("delete", "mode"), False)
        self.assertEqual(client.register("add", "mode", -5, ttl=0.1), -5)
        until(lambda: client.register("get", "mode")["value"] is None)

    def test_concurrent_changes_of_a_register_all_count(self):
        client = self.client(self.urls)
        self.assertEqual(sorted(client.count("add", "hot", 3, 100)), list(range(1, 301)))
        self.assertEqual(sorted(map(int, client.count("update", "updated", 5, 6))), list(range(1, 31)))

    def test_a_lost_answer_is_unknown_unless_a_repetition_is_harmless(self):
        client = self.client(self.urls)

        def behind(proxy):
            client.connect([proxy.url, self.urls[1]], timeout=PATIENCE)
            return client

        for name, instead in [("lost", b""), ("proxied", b"HTTP/1.1 503 Reset\r\nContent-Length: 0\r\n\r\n")]:
            proxy = LossyProxy(self.urls[0], instead)
            with self.fails("UnknownOutcomeError"):
                behind(proxy).key("put", name, "a")
            self.assertEqual(behind(proxy).append(name, "b"), "a,b")
            self.assertEqual(client.value(name), "a,b")
            with self.fails("UnknownOutcomeError"):
                behind(proxy).register("add", name, 1)
            self.assertEqual(behind(proxy).register("add", name, 1, operation=client.operation()), 2)
            behind(proxy).lock(name + " lock", wait=0)
            client.unlock()
            self.assertGreaterEqual(proxy.lost, 5)

    def test_a_lock_outlasts_its_lease_and_then_passes_on(self):
        first, second = self.client(self.urls), self.client(self.urls[::-1])
        token = first.lock("job", ttl=5)
        with self.fails("ConflictError"):
            second.lock("job", wait=0)
        with self.fails("ConflictError"):
            second.lock("job", wait=6)
        waiting = self.meanwhile(second.lock, "job", ttl=5)
        until(lambda: first.register("get", "job")["value"].count("\n") == 3)
        self.assertFalse(first.is_lost() or waiting.done())
        first.unlock()
        self.assertGreater(waiting.result(PATIENCE), token)
        second.unlock()
        self.assertIsNone(first.register("get", "job")["value"])

    def test_a_lock_that_was_deleted_before_its_first_renewal_counts_as_lost(self):
        holder = self.client(self.urls)
        holder.lock("deleted", ttl=600)
        holder.register("delete", "deleted")
        with self.fails("LockLostError"):
            holder.unlock()

    def test_a_frozen_holder_learns_of_its_loss_and_frees_no_lock_of_another(self):
        first, second = self.client(self.urls), self.client(self.urls)
        first.lock("frozen", ttl=2)
        first.process.send_signal(signal.SIGSTOP)
        second.lock("frozen", ttl=PATIENCE)
        first.process.send_signal(signal.SIGCONT)
        until(first.is_lost)
        with self.fails("LockLostError"):
            first.unlock()
        with self.fails("ConflictError"):
            first.lock("frozen", wait=0)


class Faults(Story):
    def test_requests_watches_and_locks_outlive_their_server(self):
        cluster = self.enterContext(Cluster())
        client, holder, key, register = (self.client(cluster.urls) for _ in range(4))
        holder.lock("job", ttl=9)
        until(lambda: client.count("add", "ready", 1, 1))
        key.watch("key", "color")
        register.watch("register", "visits")
        self.assertEqual([key.next()["siblings"], register.next()["value"]], [[], None])
        states = [self.meanwhile(key.next), self.meanwhile(register.next)]
        cluster.kill(0)
        client.append("color", "green")
        self.assertEqual(client.register("add", "visits", 1), 1)
        green = states[0].result(PATIENCE)
        self.assertEqual([green["siblings"], states[1].result(PATIENCE)["value"]], [["green"], "1"])
        lease = client.register("get", "job")["version"]
        until(lambda: client.register("get", "job")["version"] > lease)
        holder.unlock()

        key.watch("key", "color", after=green["cursor"])
        cluster.start(0)
        cluster.signal(1, signal.SIGSTOP)
        client.connect(cluster.urls[1:], timeout=10)
        client.append("color", "red")
        cluster.signal(1, signal.SIGCONT)
        self.assertEqual(key.next()["siblings"], ["green,red"])

    def test_without_a_quorum_nothing_looks_like_success(self):
        cluster = self.enterContext(Cluster())
        patient, holder = self.client(cluster.urls), self.client(cluster.urls)
        self.assertEqual(patient.register("add", "visits", 1), 1)
        holder.lock("job", ttl=3)
        for server in (1, 2):
            cluster.signal(server, signal.SIGSTOP)
        client = self.client(cluster.urls[:1], timeout=3)
        with self.assertRaisesRegex(Failure, "UnknownOutcomeError|UnavailableError") as failed:
            client.register("add", "visits", 1)
        with self.fails("UnknownOutcomeError|UnavailableError"):
            client.key("put", "k", "v")
        with self.fails("UnavailableError"):
            client.key("get", "k")
        until(holder.is_lost)
        for server in (1, 2):
            cluster.signal(server, signal.SIGCONT)
        with self.fails("LockLostError"):
            holder.unlock()
        self.assertEqual(patient.register("add", "visits", 1, operation=failed.exception.operation), 2)
        self.assertEqual(patient.register("get", "visits")["value"], "2")

    def test_both_sides_of_a_cut_update_a_key_and_lose_nothing(self):
        link = self.enterContext(Datacenters())
        eu, us = self.client([link.eu]), self.client([link.us])
        written = eu.key("put", "cart", "milk", context="none")
        self.assertEqual(us.key("get", "cart", after=written)["siblings"], ["milk"])
        link.cut()
        self.assertEqual([eu.append("cart", "tea"), us.append("cart", "jam")], ["milk,tea", "milk,jam"])
        with self.fails("UnavailableError"):
            self.client([link.eu], scope="each", timeout=1).key("get", "cart")
        link.restore()
        self.assertEqual(len(us.key("get", "cart", scope="each")["siblings"]), 2)
        us.connect([link.us], scope="each", timeout=PATIENCE)
        self.assertEqual(us.append("cart", "oil"), "jam,milk,tea,oil")
        self.assertEqual(eu.value("cart"), "jam,milk,tea,oil")

    def test_a_secure_cluster_needs_its_authority_and_a_credential(self):
        cluster = self.enterContext(Cluster(is_secure=True))
        trust = {"ca_file": str(cluster.directory / "tls.crt")}
        self.client(cluster.urls, credential=cluster.credential("write"), **trust).append("color", "green")
        reader = self.client(cluster.urls, credential=cluster.credential("read"), **trust)
        self.assertEqual(reader.value("color"), "green")
        for pattern, client in [
            ("AccessDeniedError.*not read", reader),
            ("AccessDeniedError", self.client(cluster.urls, **trust)),
            ("InvalidRequestError.*certificate", self.client(cluster.urls)),
            ("InvalidRequestError.*https", self.client([cluster.urls[0].replace("https", "http")])),
        ]:
            with self.subTest(pattern), self.fails(pattern):
                client.key("put", "color", "red")
        with self.fails("AccessDeniedError"):
            reader.lock("job")


if __name__ == "__main__":
    unittest.main()
