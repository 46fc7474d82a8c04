"""Runs a headless Chromium for tests and screenshots. Needs nothing but Python and the browser.

    browser.py CHROMIUM URL

Each line on standard input is a JavaScript expression. Its value is printed as a line of JSON; a promise is
awaited first. A line that starts with an exclamation mark is a command:

    !errors                         prints all errors that the page has reported, as a list
    !look WIDTH HEIGHT SCHEME FILE  takes a screenshot of the whole page; SCHEME is light or dark
    !open URL                       opens another page
    !press KEY                      presses a key, such as Enter, ArrowDown or a letter
    !window NUMBER                  goes on in this window, from 0; the next free number opens an empty one

The browser is driven through two pipes (--remote-debugging-pipe), so no port is needed.
"""

import base64
import json
import os
import queue
import subprocess
import sys
import tempfile
import threading
import time

# Longer than anything here takes on a slow machine.
PATIENCE_S = 60


class Browser:
    def __init__(self, program, profile):
        commands, self.to_browser = os.pipe()
        self.from_browser, answers = os.pipe()
        flags = [
            "--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--hide-scrollbars",
            "--no-first-run", "--disable-background-networking", "--remote-debugging-pipe",
            f"--user-data-dir={profile}", "about:blank",
        ]
        # The browser expects the pipes as its files 3 and 4.
        shell = f'exec "$0" "$@" 3<&{commands} 4>&{answers}'
        self.process = subprocess.Popen(
            ["bash", "-c", shell, program, *flags], pass_fds=(commands, answers), stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        os.close(commands)
        os.close(answers)
        self.number = 0
        self.answers = queue.Queue()
        self.events = []
        threading.Thread(target=self.read, daemon=True).start()
        self.sessions = []
        self.window(0)

    def window(self, number):
        """All windows are visible, and share the browser's connections."""
        if int(number) < len(self.sessions):
            self.session = self.sessions[int(number)]
            return
        self.session = None
        target = self.call("Target.createTarget", url="about:blank", newWindow=True)["targetId"]
        self.session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        self.sessions.append(self.session)
        for domain in ("Page", "Runtime", "Log", "Network"):
            self.call(f"{domain}.enable")

    def read(self):
        rest = b""
        while chunk := os.read(self.from_browser, 1 << 20):
            *messages, rest = (rest + chunk).split(b"\0")
            for message in map(json.loads, messages):
                if "id" in message:
                    self.answers.put(message)
                else:
                    self.events.append(message)
        self.answers.put(None)

    def call(self, method, **parameters):
        self.number += 1
        message = {"id": self.number, "method": method, "params": parameters}
        if self.session:
            message["sessionId"] = self.session
        os.write(self.to_browser, json.dumps(message).encode() + b"\0")
        while answer := self.answers.get(timeout=PATIENCE_S):
            if answer["id"] == self.number:
                if "error" in answer:
                    raise RuntimeError(f"{method}: {answer['error']}")
                return answer["result"]
        raise RuntimeError("the browser has ended")

    def open(self, url):
        seen = len(self.events)
        self.call("Page.navigate", url=url)
        deadline = time.monotonic() + PATIENCE_S
        while not any(event["method"] == "Page.loadEventFired" for event in self.events[seen:]):
            if time.monotonic() > deadline:
                raise RuntimeError(f"{url} does not load")
            time.sleep(0.01)

    def evaluate(self, expression):
        result = self.call("Runtime.evaluate", expression=expression, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in result:
            raise RuntimeError(json.dumps(result["exceptionDetails"]))
        return result["result"].get("value")

    def press(self, key):
        text = key if len(key) == 1 else {"Enter": "\r"}.get(key, "")
        self.call("Input.dispatchKeyEvent", type="keyDown", key=key, text=text)
        self.call("Input.dispatchKeyEvent", type="keyUp", key=key)

    def errors(self):
        found = []
        for event in self.events:
            parameters = event["params"]
            if event["method"] == "Runtime.exceptionThrown":
                details = parameters["exceptionDetails"]
                found.append(details.get("exception", {}).get("description", details["text"]))
            elif event["method"] == "Runtime.consoleAPICalled" and parameters["type"] in ("error", "warning"):
                found.append(" ".join(str(value.get("value", value.get("description"))) for value in parameters["args"]))
            elif event["method"] == "Log.entryAdded" and parameters["entry"]["level"] in ("error", "warning"):
                found.append(parameters["entry"]["text"])
        return found

    def look(self, width, height, scheme, path):
        """A height of 0 takes the whole page."""
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        size = {"width": int(width), "deviceScaleFactor": 1, "mobile": int(width) < 600}
        self.call("Emulation.setDeviceMetricsOverride", height=int(height) or 800, **size)
        if int(height) == 0:
            whole = self.evaluate("document.documentElement.scrollHeight")
            self.call("Emulation.setDeviceMetricsOverride", height=whole, **size)
        # The page draws itself anew for the size.
        self.evaluate("new Promise(done => requestAnimationFrame(() => setTimeout(done, 300)))")
        picture = self.call("Page.captureScreenshot", format=path.rsplit(".", 1)[-1].replace("jpg", "jpeg"))
        with open(path, "wb") as file:
            file.write(base64.b64decode(picture["data"]))


def main():
    program, url = sys.argv[1:]
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        browser = Browser(program, profile)
        try:
            browser.open(url)
            print("ready", flush=True)
            for line in map(str.strip, sys.stdin):
                command, *arguments = line.split()
                if command == "!errors":
                    answer = browser.errors()
                elif command == "!look":
                    answer = browser.look(*arguments)
                elif command == "!open":
                    answer = browser.open(*arguments)
                elif command == "!press":
                    answer = browser.press(*arguments)
                elif command == "!window":
                    answer = browser.window(*arguments)
                else:
                    answer = browser.evaluate(line)
                print(json.dumps(answer), flush=True)
        finally:
            browser.process.kill()
            browser.process.wait()


main()
