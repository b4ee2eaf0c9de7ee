"""The demos run to their end, and their pages follow the data in a browser."""

import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
import urllib.error
import urllib.request
from contextlib import contextmanager
from decimal import Decimal

from federation.servers import until
from playwright.sync_api import expect, sync_playwright

from . import ROOT, brute_force
from .deployment import NAMES, Deployment, play, rounds

MARKUP = "<img src=x onerror=alert(x)>"
WAIT_MS = 60_000
DESKTOP = {"width": 1280, "height": 800}
PHONE = {"width": 390, "height": 844}


class Demo(unittest.TestCase):
    def test_it_kills_the_leader_and_audits(self):
        words = [sys.executable, "-m", "applications.demo", "fitness", "--rounds=6", "--pause=0"]
        printed = subprocess.check_output(words, stdin=subprocess.DEVNULL, text=True)
        for line in ["The leader was killed", "is back", "AUDIT VIEW fitness.road_costs: equal"]:
            self.assertIn(line, printed)


@unittest.skipUnless(shutil.which("chromium"), "Chromium is missing")
class InBrowser(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        expect.set_options(timeout=WAIT_MS)
        playwright = cls.enterClassContext(sync_playwright())
        cls.browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))

    @contextmanager
    def visit(self, url):
        """Opens a page, and afterwards checks what must hold for every page."""
        with self.browser.new_page(viewport=DESKTOP, locale="en-US", timezone_id="UTC") as page:
            self.page, self.requests, errors = page, [], []
            page.set_default_timeout(WAIT_MS)
            page.on("pageerror", lambda error: errors.append(error.stack))
            page.on("request", lambda request: self.requests.append(request.url))
            page.goto(url)
            self.until_live()
            yield page
            self.until_live()
            page.locator("summary").first.click()
            expect(page.locator("pre").first).to_contain_text("CREATE MATERIALIZED VIEW")
            page.set_viewport_size(PHONE)
            until(lambda: page.evaluate("document.documentElement.scrollWidth <= innerWidth"))
            self.assertEqual(page.locator("img").count(), 0)
            self.assertEqual([other for other in self.requests if not other.startswith(url)], [])
            self.assertEqual(errors, [])

    def until_live(self):
        expect(self.page.locator("section").first).to_be_visible()
        expect(self.page.locator(".freshness", has_not_text="live")).to_have_count(0)
        expect(self.page.get_by_text("Loading …")).to_have_count(0)
        expect(self.page.locator(".error:not(:empty)")).to_have_text([])

    def find(self, panel, selector):
        return self.page.locator(f'section[aria-label="{panel}"] .body').locator(selector)

    def shows(self, panel, selector, texts):
        expect(self.find(panel, selector)).to_have_text(texts)

    def press(self, label):
        self.page.get_by_role("button", name=label).click()
        outcome = self.page.locator("#outcome :is(.done, .failed)")
        self.assertEqual(outcome.get_attribute("class"), "done", outcome.text_content())

    def check_refusals(self, url):
        """Expects the first node to be down."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        for path, headers, status in [
            ("demo/nodes/1/kill", {}, 409),
            ("demo/nodes/0/start", {"origin": "http://other.example"}, 403),
            ("v1/sql", {"host": "other.example"}, 403),
            ("demo/correction", {"content-type": "application/json"}, 400),
        ]:
            with self.assertRaises(urllib.error.HTTPError) as refusal:
                opener.open(urllib.request.Request(url + path, b"[]", headers))
            with refusal.exception as response:
                self.assertEqual(response.code, status, path)


class Pages(InBrowser):
    """Each page shows what brute force computes, and its buttons have their effects."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.cluster = cls.enterClassContext(Deployment(NAMES, "--memory-bytes=512MB"))

    def open(self, name, count):
        """Plays some rounds, the last of them while the page is open. Returns brute force."""
        self.application = self.cluster.install(name)
        self.played = list(itertools.islice(rounds(name), count))
        for actions in self.played[:-1]:
            play(self.application, actions)
        self.enterContext(self.visit(self.cluster.sites[name].url))
        play(self.application, self.played[-1])
        return getattr(brute_force, name)(self.played)

    def test_bus(self):
        timeline = self.open("bus", 3)("api")["Timeline"]
        latest = [row["change"] for row in timeline[:4]]
        self.shows("Timeline", "code", latest)
        self.press("Publish a rollback")
        expect(self.find("Services", "li").first).to_contain_text("rollback")
        self.shows("Timeline", "code", ["", *latest[:3]])
        self.press("Erase the latest author")
        self.shows("Timeline", "code", latest)
        expect(self.find("Services", "li").first).not_to_contain_text("rollback")

        builds = sum(".build." in row["topic"] for row in timeline)
        for pattern, count in [(MARKUP + "'[\\", 0), ("#.build.*", builds)]:
            self.page.get_by_role("textbox").fill(pattern)
            self.page.keyboard.press("Enter")
            expect(self.find("Timeline", "circle")).to_have_count(count)
        self.application.publish([self.played[0]["publish"][0] | {"object": MARKUP}])
        expect(self.find("Services", "strong").first).to_have_text(MARKUP)

    def test_cost(self):
        def shows_totals(percent):
            expected = brute_force.cost(self.played)("learning", "gpu-hour", percent)
            [row] = [row for row in expected["What if"] if row["team"] == "learning"]
            for panel, column in [("Estimate against bill", "estimate"), ("What if", "what_if")]:
                expect(self.find(panel, "strong").first).to_have_text(f"${row[column]:,.0f}")
            teams = [row["team"] for row in expected["Cost by team"]]
            self.shows("30-day budgets", ".label", teams)

        def chart():
            return self.page.locator("canvas").evaluate("canvas => canvas.toDataURL()")

        self.open("cost", 10)
        shows_totals("-20")
        before = chart()
        self.page.get_by_label("Change of price").fill("35")
        shows_totals("35")
        until(lambda: chart() != before)
        self.press("Correct the price of a GPU")
        wrong = self.played[0]["set_prices"][-1]
        self.played.append({"set_prices": [wrong | {"unit_price": Decimal("2.728")}]})
        shows_totals("35")

    def test_fitness(self):
        expected = self.open("fitness", 4)("7", "1", "2024", "0", "399")
        athletes = self.played[0]["load_athletes"]
        names = [athletes[row["athlete_id"]]["name"] for row in expected["All time"]]
        leader = self.find("Leaderboard", ".label").first
        self.shows("Leaderboard", "li:nth-child(-n+5) .label", names)
        expect(self.page.locator("option:checked")).to_have_text("River Path")
        self.press("Ride a record")
        expect(self.find("My place", "strong").first).to_have_text("#1")
        expect(leader).to_have_text(athletes[7]["name"])
        self.press("Flag the record")
        expect(leader).to_have_text(names[0])
        self.press("Erase the leader")
        expect(leader).to_have_text(names[1])

        def drawn():
            points = self.page.locator(".route").get_attribute("points").split()[1:]
            return [json.loads(f"[{point}]") for point in points]

        for line, weight in [("distance", "0"), ("elevation", "1")]:
            self.page.get_by_label("Avoid hills").fill(weight)
            route = [[row["x"], row["y"]] for row in expected["Map"] if row["line"] == line]
            until(lambda route=route: self.assertEqual(drawn(), route))
        self.cluster.db.query("UPDATE fitness.athletes SET name = $1", MARKUP)
        expect(leader).to_have_text(MARKUP)

    def test_logs(self):
        expected = self.open("logs", 5)("web")
        self.shows("Templates", "code", [row["template"] for row in expected["Templates"]])
        self.shows("Templates", ".figure", [str(row["entries"]) for row in expected["Templates"]])
        entries = sum(row["entries"] for row in expected["Templates"])
        expect(self.find("The last hour", "strong").first).to_have_text(str(entries))
        self.shows("Alerts", "strong", ["web"])
        minute = expected["By minute"][0]["minute"]
        sent = self.find("Sent by webhook", "li").filter(has_text=f"web at {minute:%H:%M}").first
        self.press("Send failing requests")
        self.shows("Alerts", "strong", ["web", "web"])
        expect(sent).to_contain_text("raised")
        lines = [{"host": "web-1", "line": f"198.51.100.{it} is cut short"} for it in (7, 71)]
        self.application.ship_access(lines)
        self.press("Erase that client")
        unparsed = """SELECT "row"::json ->> 'line' AS line FROM logs.unparsed
            WHERE "row" LIKE '%is cut short%'"""
        until(lambda: self.cluster.db.query(unparsed).rows() == [{"line": lines[1]["line"]}])
        self.shows("Alerts", "strong", ["web"])
        expect(sent).to_contain_text("cleared")
        self.application.ship_access([self.played[0]["ship_access"][-1] | {"host": MARKUP}])
        expect(self.find("Silent hosts", "strong").first).to_have_text(MARKUP)

    def test_retail_and_a_kill(self):
        expected, db = self.open("retail", 5)("1"), self.cluster.db
        reviews, [sold] = expected["Most helpful reviews"], expected["Sold in the last hour"]
        self.shows("Most helpful reviews", "li p", [row["body"] for row in reviews])
        related = [row["title"] for row in expected["Customers also bought"]]
        self.shows("Customers also bought", "a", related)

        # Earlier sales keep their price.
        self.shows("Sold in the last hour", ".figure", [str(sold["copies"])])
        self.press("Raise the price")
        self.shows("Record", ".price", ["$13.99"])
        db.query("SELECT * FROM retail.sales")
        self.press("Buy a copy")
        self.shows("Sold in the last hour", ".label", ["at $12.99", "at $13.99"])
        self.shows("Sold in the last hour", ".figure", [str(sold["copies"]), "1"])
        # All of that has reached the page without a query.
        self.assertEqual([url for url in self.requests if url.endswith("/v1/sql")], [])

        edit = "UPDATE retail.reviews SET body = $1 WHERE review_id = $2 RETURNING customer_id"
        [author] = db.query(edit, MARKUP, reviews[0]["review_id"]).rows()
        expect(self.find("Most helpful reviews", "li p").first).to_have_text(MARKUP)
        self.press("Erase the first reviewer")
        expect(self.page.get_by_text(MARKUP)).to_have_count(0)
        for table in ["order_lines", "reviews", "votes"]:
            left = f"SELECT * FROM retail.{table} WHERE customer_id = $1"
            self.assertEqual(db.query(left, author["customer_id"]).rows(), [])

        # The page's subscriptions are on the first node.
        self.press("Kill n1")
        self.press("Buy a copy")
        expect(self.find("Sold in the last hour", ".figure").last).to_have_text("2")
        self.check_refusals(self.cluster.sites["retail"].url)
        self.press("Start n1")


class Embedded(InBrowser):
    """`alluvium demo NAME`. With `RENEW_PICTURES=1`, this also writes each `page.png`."""

    @contextmanager
    def demo(self, name):
        folder = self.enterContext(tempfile.TemporaryDirectory())
        words = [os.path.abspath(os.environ["ALLUVIUM_BIN"]), "demo", name, "--duration=5m"]
        options = {"cwd": folder, "env": {"TMPDIR": folder}, "text": True}
        with subprocess.Popen(words, stdout=subprocess.PIPE, **options) as process:
            try:
                url = next(line.split()[1] for line in process.stdout if "Page" in line)
                with self.visit(url) as page:
                    expect(page.locator(".empty")).to_have_text([])
                    if os.environ.get("RENEW_PICTURES"):
                        page.screenshot(path=ROOT / "examples" / name / "page.png", full_page=True)
                    yield url
            finally:
                process.terminate()
        self.assertEqual((process.returncode, os.listdir(folder)), (0, []))

    def keeps_changing(self, panel):
        content = self.find(panel, ":scope")
        expect(content).not_to_have_text(content.text_content())

    def test_events_flow_into_the_page(self):
        for name, panel in [
            ("retail", "Sold in the last hour"),
            ("logs", "Templates"),
            ("bus", "Timeline"),
        ]:
            with self.subTest(name), self.demo(name):
                self.keeps_changing(panel)

    def test_the_ride_in_a_car_is_flagged(self):
        with self.demo("fitness"):
            record = self.find("Leaderboard", ".figure").first
            expect(record).to_have_text("2:28.2")
            self.press("Flag the record")
            expect(record).to_have_text(re.compile("^6:"))

    def test_a_price_is_corrected_and_a_node_killed(self):
        with self.demo("cost") as url:
            gap = self.find("Estimate against bill", "strong").nth(2)
            expect(gap).to_contain_text("+$")
            self.press("Correct the price of a GPU")
            expect(gap).to_contain_text("−$")
            self.press("Kill n1")
            self.keeps_changing("Estimate against bill")
            self.check_refusals(url)
            self.press("Start n1")
