"""Runs .ci/api on a small workspace, after changes that break programs and after changes that do not."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

RELEASED = """
pub enum Mode { Quorum, Pair(u8, Result<u8, u8>), Named { n: u8 } }
#[non_exhaustive] pub enum Error { Late, #[non_exhaustive] Full { len: u8 } }
pub struct Config { pub copies: u8 }
pub struct Id(pub u8);
#[derive(Clone)] pub struct Client<S> { pub port: u8, _socket: S }
impl<S> Client<S> { pub fn get(&self) {} }
"""
RENAMED = RELEASED.replace("Client", "New") + "#[doc(hidden)] #[deprecated] pub type Client<S> = New<S>;"


class Api(unittest.TestCase):
    def setUp(self):
        self.top = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(Path(__file__).parent, self.top / ".ci")
        (self.top / "tests/interface/api").mkdir(parents=True)
        (self.top / "Cargo.toml").write_text('[workspace]\nresolver = "3"\nmembers = ["crates/*"]')
        # Cargo compiles the metadata of a library only for its dependents.
        for name, rest in [("dkvs", ""), ("user", 'publish = false\n[dependencies]\ndkvs.path = "../dkvs"')]:
            crate = self.top / "crates" / name
            (crate / "src").mkdir(parents=True)
            (crate / "src/lib.rs").touch()
            (crate / "Cargo.toml").write_text(f'[package]\nname = "{name}"\nedition = "2024"\n{rest}')
        subprocess.run(["cargo", "generate-lockfile", "--quiet", "--offline"], cwd=self.top, check=True)
        self.assertEqual(self.problems(RELEASED, "--record"), "")

    def problems(self, source, *arguments):
        (self.top / "crates/dkvs/src/lib.rs").write_text(source)
        environment = os.environ | {"CARGO_TARGET_DIR": "target"}
        ran = subprocess.run([self.top / ".ci/api", *arguments], env=environment, capture_output=True, text=True, check=False)
        self.assertEqual(ran.returncode, int(bool(ran.stdout)), ran.stderr)
        return ran.stdout

    def test_a_change_of_a_closed_type_cannot_be_recorded(self):
        for old, new, problem in [
            ("Quorum,", "Quorum, Bundle,", "Mode is closed, so adding or removing Bundle"),
            ("Quorum,", "Quorum, #[doc(hidden)] Bundle,", "Mode was closed"),
            ("pub enum Mode", "#[non_exhaustive] pub enum Mode", "Mode was closed"),
            ("Pair(", "Pair(u8, ", "Mode::Pair is closed, so adding or removing 2"),
            ("Named {", "Named { r: u8,", "Mode::Named is closed"),
            ("Quorum,", "Quorum {},", "Mode::Quorum is closed"),
            ("Late", "Late(u8)", "Error::Late is closed"),
            ("Config {", "Config { pub w: u8,", "Config is closed"),
            ("Config {", "Config { _w: u8,", "Config was closed"),
            ("Id(pub u8", "Id(pub u8, u8", "Id was closed"),
        ]:
            with self.subTest(new):
                self.assertIn(problem, self.problems(RELEASED.replace(old, new), "--record"))
        self.assertEqual(self.problems(RELEASED), "")

    def test_an_open_type_may_grow_once_that_is_recorded(self):
        grown = RELEASED.replace("Late,", "Late, Lost,").replace("len:", "max: u8, len:").replace("port:", "ip: u8, pub port:")
        self.assertIn("Error has the new Lost", self.problems(grown))
        self.assertEqual(self.problems(grown, "--record"), "")

    def test_a_getter_does_not_replace_a_field(self):
        changed = RELEASED.replace("pub port", "port").replace("pub fn get", "pub fn port(&self) {} pub fn get")
        self.assertIn("Client has lost .port", self.problems(changed))

    def test_a_type_may_not_lose_an_auto_trait(self):
        self.assertIn("Client has lost +Send", self.problems(RELEASED.replace("_socket: S", "_socket: std::rc::Rc<S>")))

    def test_a_hidden_name_stays_checked_with_its_members(self):
        self.assertEqual(self.problems(RENAMED, "--record"), "")
        for old, new, lost in [
            ("pub type", "type", "(struct)"),
            ("pub fn get", "fn get", "get"),
            ("pub port", "port", "port"),
            ("#[derive(Clone)]", "", "+Clone"),
        ]:
            with self.subTest(old):
                self.assertIn(f"dkvs::Client has lost {lost}:", self.problems(RENAMED.replace(old, new)))


if __name__ == "__main__":
    unittest.main()
