"""The Python client where applications run it: after a fork, among threads, in several event loops, and cancelled."""

import asyncio
import contextlib
import datetime
import gc
import logging
import math
import os
import signal
import socket
import threading
import traceback
import unittest
from concurrent.futures import ThreadPoolExecutor

import dkvs
from servers import Cluster, Echo
from stories import PATIENCE, until


def forked(work):
    """Runs `work` in a child, and returns a function that waits for its exit status."""
    child = os.fork()
    if child == 0:
        try:
            work()
            os._exit(0)
        finally:
            traceback.print_exc()
            os._exit(1)
    return lambda: os.waitpid(child, 0)[1]


async def cancel_until_done(task):
    """As a cancel scope of anyio does."""
    while task.cancel():
        await asyncio.sleep(0)


class Connections(unittest.TestCase):
    def setUp(self):
        self.echo = self.enterContext(Echo())
        self.blocking = self.enterContext(dkvs.Client(self.echo.url, timeout=PATIENCE))
        self.asyncio = dkvs.AsyncClient(self.echo.url, timeout=PATIENCE)

    def test_a_child_neither_uses_nor_ends_the_connections_of_its_parent(self):
        def child():
            assert self.blocking.get("child").value == b"child"
            assert asyncio.run(self.asyncio.get("child")).value == b"child"
            self.blocking.close()
            asyncio.run(self.asyncio.aclose())
            gc.collect()

        async def parent():
            for _ in range(2):
                self.assertEqual(self.blocking.get("parent").value, b"parent")
                self.assertEqual((await self.asyncio.get("parent")).value, b"parent")
                self.assertEqual(forked(child)(), 0)

        asyncio.run(parent())
        self.assertEqual(len(self.echo.connections), 6)

    def test_threads_share_64_connections(self):
        keys = [b"held%d" % number for number in range(1000)]
        with ThreadPoolExecutor(150) as threads:
            results = threads.map(self.blocking.get, keys)
            until(lambda: len(self.echo.requests) >= 64)
            self.assertEqual(len(self.echo.connections), 64)
            self.echo.release.set()
            self.assertEqual([got.value for got in results], keys)

    def test_a_burst_shares_64_connections_and_cancelled_calls_keep_none(self):
        async def main():
            keys = [b"held%d" % number for number in range(2000)]
            calls = [asyncio.create_task(self.asyncio.get(key)) for key in keys]
            await asyncio.to_thread(until, lambda: len(self.echo.requests) >= 64)
            self.assertEqual(len(self.echo.connections), 64)
            for call in calls[:500]:
                await cancel_until_done(call)
            self.echo.release.set()
            self.assertEqual([got.value for got in await asyncio.gather(*calls[500:])], keys[500:])
            await asyncio.to_thread(until, lambda: self.echo.open() <= 64)

        asyncio.run(main())

    def test_a_queued_write_does_not_follow_unanswered_calls_to_their_server(self):
        other = self.enterContext(Echo())
        other.release.set()
        client = dkvs.AsyncClient([self.echo.url, other.url], timeout=PATIENCE)

        async def main():
            calls = asyncio.gather(*(client.get("held") for _ in range(64)), client.put("k", "v"))
            await asyncio.to_thread(until, lambda: len(self.echo.requests) == 64)
            self.echo.hang_up()
            await calls

        asyncio.run(main())
        self.assertEqual(len(other.requests), 65)

    def test_each_event_loop_works_and_leaves_nothing_behind(self):
        keys = [b"%d" % number for number in range(40)]
        with self.assertNoLogs(level=logging.WARNING), ThreadPoolExecutor(4) as threads:
            self.assertEqual(list(threads.map(lambda key: asyncio.run(self.asyncio.get(key)).value, keys)), keys)
            until(lambda: self.echo.open() == 0)
            del self.asyncio
            gc.collect()

    def test_watches_leave_connections_for_calls_and_end_with_their_client(self):
        async def follow():
            return [got async for got in self.asyncio.watch("held", after="1")]

        async def main(threads):
            blocking = [threads.submit(list, self.blocking.watch("held", after="1")) for _ in range(70)]
            watches = asyncio.gather(*(follow() for _ in range(70)), *map(asyncio.wrap_future, blocking))
            await asyncio.to_thread(until, lambda: len(self.echo.requests) == 140)
            for _ in range(20):
                self.blocking.get("k")
                await self.asyncio.get("k")
            self.assertLess(len(self.echo.connections), 150)
            self.blocking.close()
            await self.asyncio.aclose()
            self.assertEqual(await asyncio.wait_for(watches, PATIENCE / 2), [[]] * 140)

        with ThreadPoolExecutor(70) as threads:
            asyncio.run(main(threads))
        with self.assertRaisesRegex(RuntimeError, "closed"):
            self.blocking.get("k")

    def test_a_connection_that_ended_while_the_program_was_busy_gets_no_write(self):
        async def main():
            for _ in range(2):
                await self.asyncio.put("k", "v")
                self.blocking.put("k", "v")
                self.echo.hang_up()

        asyncio.run(main())
        self.assertEqual(len(self.echo.requests), 4)

    def test_a_write_whose_answer_is_lost_is_sent_once(self):
        for put in [self.blocking.put, lambda *data: asyncio.run(self.asyncio.put(*data))]:
            with self.assertRaises(dkvs.UnknownOutcomeError):
                put("lost", "v")
        self.assertEqual(len(self.echo.requests), 2)

    def test_an_interrupted_call_leaves_no_answer_for_the_next(self):
        def interrupt():
            until(lambda: self.echo.requests)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

        def give_up(*_):
            raise TimeoutError("of the application")

        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, give_up))
        threading.Thread(target=interrupt).start()
        with self.assertRaisesRegex(TimeoutError, "of the application"):
            self.blocking.put("held", "v")
        self.echo.release.set()
        self.assertEqual(self.blocking.get("next").value, b"next")

    def test_a_cancelled_waiter_frees_again_until_its_claim_has_had_time_to_arrive(self):
        async def main():
            waiter = asyncio.create_task(self.asyncio.lock("held").__aenter__())
            await asyncio.to_thread(until, lambda: self.echo.requests)
            await cancel_until_done(waiter)
            await asyncio.to_thread(until, lambda: sum(it.startswith(b"DELETE") for it in self.echo.requests) >= 3)
            self.echo.release.set()

        asyncio.run(main())

    def test_a_generator_that_ends_with_its_loop_can_still_write(self):
        async def stream():
            try:
                yield await self.asyncio.get("k")
            finally:
                for _ in range(2):
                    await self.asyncio.put("k", "v")

        async def main():
            await anext(unfinished)

        unfinished = stream()
        asyncio.run(main())
        self.assertEqual(len(self.echo.requests), 3)
        until(lambda: self.echo.open() == 0)

    def test_a_frozen_server_holds_up_neither_a_cancelled_waiter_nor_the_threads_of_its_loop(self):
        async def main():
            asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
            waiter = asyncio.create_task(self.asyncio.lock("held", ttl=600).__aenter__())
            await asyncio.to_thread(until, lambda: self.echo.requests)
            waiter.cancel()
            await asyncio.wait([waiter], timeout=PATIENCE / 2)
            self.assertTrue(waiter.cancelled())
            await asyncio.wait_for(asyncio.to_thread(self.echo.release.set), PATIENCE / 2)

        asyncio.run(main())

    def test_an_upload_to_a_server_that_reads_nothing_ends(self):
        with socket.create_server(("127.0.0.1", 0)) as deaf:
            url = f"http://127.0.0.1:{deaf.getsockname()[1]}"
            with self.assertRaises((dkvs.UnknownOutcomeError, dkvs.UnavailableError)):
                dkvs.Client(url, timeout=0.5).put("k", bytes(30_000_000))
            with self.assertRaises((dkvs.UnknownOutcomeError, dkvs.UnavailableError)):
                asyncio.run(dkvs.AsyncClient(url, timeout=0.5).put("k", bytes(30_000_000)))

    def test_no_log_and_no_traceback_has_a_key(self):
        with self.assertLogs(level=logging.DEBUG) as log:
            for key in ["secret", "lost-secret", "junk-secret"]:
                for put in [self.blocking.put, lambda *data: asyncio.run(self.asyncio.put(*data))]:
                    try:
                        put(key, "v")
                    except dkvs.DkvsError:
                        logging.getLogger("application").exception("the put has failed")
        self.assertNotIn("secret", "".join(log.output))

    def test_a_slip_sends_nothing(self):
        client = self.blocking
        items, register = client.items("p"), client.register("k")
        slips = [
            lambda: dkvs.Client(self.echo.url, timeout=None),
            lambda: dkvs.Client(self.echo.url, timeout=math.inf),
            lambda: dkvs.Client(self.echo.url, scope="all"),
            lambda: client.get("k", w=2),
            lambda: client.put("k", "v", tll=None),
            lambda: client.put("k", "v", ttl=datetime.timedelta(1)),
            lambda: client.put("k", "v", context="a\r\nb: c"),
            lambda: client.delete("k", ttl=1),
            lambda: client.update("k", bytes, None),
            lambda: client.update("k", bytes, max, context="none"),
            lambda: client.merging("k", tll=1).count(),
            lambda: client.merging("k").add(1.5),
            lambda: client.lock("k", ttl=None).__enter__(),
            lambda: client.lock("k", wait=True).__enter__(),
            lambda: items.delete_range(),
            lambda: items.delete_range(w=1),
            lambda: items.delete_range(before=None),
            lambda: items.delete_range(below="b", limit=None),
            lambda: items.delete_range(below="b", all=True),
            lambda: items.delete_range(all=False),
            lambda: items.put_many(["hello", "world"]),
            lambda: items.put_many({"a": "1", "": "2"}),
            lambda: dkvs.Client(None),
            lambda: dkvs.Client(self.echo.url, credential=5),
            lambda: register.add(operation=""),
            lambda: register.add(2**63),
            lambda: register.set("v", if_absent="no"),
            lambda: register.delete(if_absent=True),
            lambda: next(register.watch(after="cursor")),
        ]
        for number, slip in enumerate(slips):
            with self.subTest(number), self.assertRaises(dkvs.InvalidRequestError):
                slip()
        self.assertEqual(self.echo.requests, [])

    def test_an_option_that_is_none_leaves_the_default_of_the_client(self):
        dkvs.Client(self.echo.url, scope="each").put("k", "v", scope=None)
        self.assertIn(b"scope=each", self.echo.requests[0])


class RealServers(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.urls = cls.enterClassContext(Cluster()).urls
        cls.client = cls.enterClassContext(dkvs.Client(cls.urls, timeout=PATIENCE))

    def places(self, lock):
        return (self.client.register(lock).get().value or b"\n").count(b"\n") - 1

    def test_cancelled_holders_and_waiters_leave_although_their_loop_ends(self):
        async def hold(client):
            async with client.lock("cancelled", ttl=600):
                await asyncio.Event().wait()

        async def main():
            async with dkvs.AsyncClient(self.urls, timeout=PATIENCE) as client:
                tasks = [asyncio.create_task(hold(client)) for _ in range(2)]
                await asyncio.to_thread(until, lambda: self.places("cancelled") == 2)
                await asyncio.gather(*map(cancel_until_done, tasks))

        asyncio.run(main())
        until(lambda: self.places("cancelled") == 0)

    def test_a_child_does_not_free_the_lock_of_its_parent(self):
        with contextlib.ExitStack() as block:
            block.enter_context(self.client.lock("forked", ttl=600))
            self.assertEqual(forked(block.close)(), 0)
            self.assertEqual(self.places("forked"), 1)

    def test_closing_a_client_takes_its_waiters_out_of_the_queue(self):
        closing = dkvs.Client(self.urls, timeout=PATIENCE)
        with self.client.lock("closed", ttl=600), ThreadPoolExecutor() as threads:
            waiting = threads.submit(closing.lock("closed", ttl=600).__enter__)
            until(lambda: self.places("closed") == 2)
            closing.close()
            self.assertIn("closed", str(waiting.exception(PATIENCE)))
            self.assertEqual(self.places("closed"), 1)

    def test_a_range_without_bounds_is_the_whole_partition(self):
        items = self.client.items("whole")
        items.put_many({"a": "1", "b": "2"})
        self.assertEqual(len(list(items.range(limit=None))), 2)
        self.assertEqual(items.delete_range(all=True), 2)


if __name__ == "__main__":
    unittest.main()
