"""The commands and the page of docs/use/browsers.md, in Chromium with AWS's JavaScript SDK."""

import http.server
import json
import os
import re
import shutil
import subprocess
import threading
import time
from pathlib import Path

import pytest
from cluster import BOUND_S, wait_for
from manual import ROOT
from visitors import ACCOUNT, LATER_S, Provider, Site, error_code

PAGE = b'<!doctype html><title>Shop</title><script src="/app.js"></script>'
# The sign-in library that the manual leaves to the app. Like a real one, it gets a new token from the provider.
LOGIN = 'export const idToken = async () => (await fetch("/token" + location.search)).text();'


def examples(language):
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / "docs/use/browsers.md").read_text(), re.DOTALL)


class Shop(http.server.ThreadingHTTPServer):
    """Serves the page, and the OpenID provider's keys and tokens."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), ShopHandler)
        self.origin = f"http://localhost:{self.server_port}"
        self.provider = Provider(self.origin, "RS256")
        self.script = b""
        self.ahead_s = 0
        self.tokens = []

    def content(self, path, subject):
        if path == "/token":
            self.tokens.append(self.provider.token(subject, exp=int(time.time()) + self.ahead_s + 3600))
            return "text/plain", self.tokens[-1].encode()
        if path == "/jwks":
            return "application/json", self.provider.keys().encode()
        return ("text/javascript", self.script) if path == "/app.js" else ("text/html", PAGE)


class ShopHandler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        path, _, subject = self.path.partition("?")
        content_type, body = self.server.content(path, subject)
        self.send_response(200)
        self.send_header("content-type", content_type)
        self.end_headers()
        self.wfile.write(body)


class Browser:
    def __init__(self, process):
        self._process = process

    def run(self, tab, **command):
        print(json.dumps({"tab": tab, **command}), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())

    def track(self, tab, subject, page):
        """Calls the manual's function. Returns "stored", or the name of its error."""
        call = f"shop.track({json.dumps(subject)}, {json.dumps({'page': page})})"
        return self.run(tab, evaluate=f'{call}.then(() => "stored", (error) => error.name)')


@pytest.fixture
def shop():
    with Shop() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def app(tmp_path):
    """A directory with the packages of browser/package.json, which scripts/test-tenants has installed."""
    directory = tmp_path / "app"
    directory.mkdir()
    (directory / "node_modules").symlink_to(os.environ["BROWSER_MODULES"])
    return directory


@pytest.fixture
def site(tmp_path, shop, app):
    """A node with the manual's setting. The shop serves the manual's code for it."""
    site = Site(tmp_path)
    (setting,) = examples("toml")
    config = tmp_path / "files/node-1/node.toml"
    config.write_text(setting.replace("https://shop.example.com", shop.origin) + config.read_text())

    (code,) = examples("js")
    (app / "track.js").write_text(code.replace("https://braid.example.com", site.endpoints[0]))
    (app / "login.js").write_text(LOGIN)
    bundle = ["node_modules/.bin/esbuild", "track.js", "--bundle", "--global-name=shop", "--log-level=warning"]
    shop.script = subprocess.check_output(bundle, cwd=app, timeout=BOUND_S)
    with site:
        yield site


@pytest.fixture
def browser(app):
    script = shutil.copy(Path(__file__).parent / "browser/tabs.js", app / "tabs.mjs")
    with subprocess.Popen(["node", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        yield Browser(process)


def run_commands(commands, site, shop):
    environment = site.environment() | {"no_proxy": "localhost,127.0.0.1"}
    script = f'braid() {{ "{site.program}" "$@"; }}\n' + commands.replace("https://id.example.com", shop.origin)
    subprocess.run(["bash", "-ec", script], cwd=site.directory, env=environment, check=True, timeout=BOUND_S)


def test_chromium_writes_under_a_role_across_a_renewal_and_only_with_its_own_key(site, shop, browser):
    create_role, refresh_keys = examples("sh")
    site.new_stream("clicks")
    run_commands(create_role, site, shop)
    for visitor in ("ann", "bob"):
        browser.run(visitor, open=f"{shop.origin}/?{visitor}")
        assert browser.track(visitor, visitor, "/home") == "stored"
    assert browser.track("ann", "bob", "/forged") == "AccessDeniedException"
    assert browser.track("ann", "ann", "/cart") == "stored"
    assert len(shop.tokens) == 2, "a tab keeps its key"

    # The same page from an origin that the node's setting does not name.
    browser.run("elsewhere", open=f"http://127.0.0.1:{shop.server_port}/?ann")
    assert browser.track("elsewhere", "ann", "/elsewhere") == "TypeError"

    # Hours later, all tokens and keys have expired, and the provider signs with another key.
    role = f"arn:aws:iam::{ACCOUNT}:role/web"
    site.restart_later()
    wait_for(
        "the token has expired", lambda: error_code(site.exchange, role, shop.tokens[0]) == "ExpiredTokenException"
    )
    shop.ahead_s = LATER_S
    shop.provider = Provider(shop.origin, "RS256")
    run_commands(refresh_keys, site, shop)
    shop.tokens.clear()
    browser.run("ann", time=time.time() + LATER_S)
    assert browser.track("ann", "ann", "/checkout") == "stored"
    assert browser.track("ann", "bob", "/forged") == "AccessDeniedException"
    assert len(shop.tokens) == 1

    # This tab's clock has stood still, so its SDK sends the expired key.
    assert browser.track("bob", "bob", "/late") == "ExpiredTokenException"

    stored = [(key, json.loads(data)["page"]) for key, data in site.stored("clicks")]
    assert stored == [("ann", "/home"), ("bob", "/home"), ("ann", "/cart"), ("ann", "/checkout")]


def test_tabs_with_wrong_clocks_renew_their_keys(site, shop, browser):
    site.new_stream("clicks")
    run_commands(examples("sh")[0], site, shop)
    errors_s = {"slow": -LATER_S, "fast": LATER_S}
    for visitor, error_s in errors_s.items():
        browser.run(visitor, open=f"{shop.origin}/?{visitor}")
        browser.run(visitor, time=time.time() + error_s)
        assert browser.track(visitor, visitor, "/home") == "stored"

    site.restart_later()
    shop.ahead_s = LATER_S
    for visitor, error_s in errors_s.items():
        browser.run(visitor, time=time.time() + LATER_S + error_s)
        assert browser.track(visitor, visitor, "/cart") == "stored"
    assert [key for key, _ in site.stored("clicks")] == ["slow", "fast"] * 2
