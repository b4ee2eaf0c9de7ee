"""Loads files, browses columns and downloads results in the console, in a headless Chromium.

Usage: console_files.py HTTP SHOTS. Writes screenshots into the directory SHOTS.
"""

import json
import pathlib
import shutil
import sys
import urllib.request

from playwright.sync_api import Browser, Page, expect, sync_playwright

HTTP, SHOTS = sys.argv[1:3]
BASE = f"http://{HTTP}"
WAIT_MS = 30_000

MARKUP = "<img src=x onerror=alert(1)>"
NOTES = ["=1+1", MARKUP, "plain"]
ROW_COUNT = 3000
SALES = "Sale ID;Note;Amount;Sold at\n" + "".join(
    f"{n};{NOTES[n % 3]};-{n},5;2026-05-01 10:{n % 60:02}:00\n" for n in range(ROW_COUNT)
)
LONG_NAME = "revenue_by_note_and_hour_for_the_quarterly_report_of_the_board"

DROP = """([name, text]) => {
  const dataTransfer = new DataTransfer();
  dataTransfer.items.add(new File([text], name));
  document.body.dispatchEvent(new DragEvent("drop", { dataTransfer, bubbles: true }));
}"""

# Lists the cells that overlap their neighbour, overflow, or need sideways scrolling to be seen.
HIDDEN_CELLS = """() => [...document.querySelectorAll("td")].filter((cell) => {
  const box = cell.getBoundingClientRect();
  const next = cell.nextElementSibling?.getBoundingClientRect();
  const isCovered = next && next.left < box.right - 1 && next.top < box.bottom - 1;
  return isCovered || cell.scrollWidth > cell.clientWidth + 1
    || box.right > cell.closest(".card").getBoundingClientRect().right;
}).map((cell) => cell.dataset.name)"""


def sql(statement: str) -> list[dict[str, object]]:
    with urllib.request.urlopen(f"{BASE}/v1/sql", statement.encode()) as response:
        rows: list[dict[str, object]] = json.load(response)["rows"]
    return rows


def pick(page: Page, name: str, text: str) -> None:
    page.set_input_files("#file", {"name": name, "mimeType": "text/plain", "buffer": text.encode()})


def press(page: Page, name: str) -> None:
    page.get_by_role("button", name=name).first.click()


def shot(page: Page, name: str) -> None:
    page.screenshot(path=pathlib.Path(SHOTS) / f"{name}.png", full_page=True)


def run(page: Page, statement: str, outcome: str) -> None:
    page.goto(f"{BASE}/console/#sql")
    page.fill("#sql", statement)
    press(page, "Run")
    expect(page.locator("#outcome")).to_contain_text(outcome)


def download(page: Page, kind: str) -> list[str]:
    with page.expect_download() as started:
        press(page, f"Download {kind}")
    return pathlib.Path(started.value.path()).read_text(encoding="utf-8").splitlines()


def a_dropped_file_becomes_a_stream(page: Page) -> None:
    page.goto(f"{BASE}/console/")
    expect(page.get_by_text("No streams yet")).to_be_visible()
    page.evaluate(DROP, ["My Sales.csv", SALES])
    expect(page.get_by_text("3,000 rows, 4 columns")).to_be_visible()
    ddl = page.input_value("#ddl").replace("my_sales", "Sales")
    shot(page, "load")

    page.fill("#ddl", ddl.replace("note TEXT", "note BIGINT"))
    press(page, "Create and load")
    expect(page.locator(".failed")).to_contain_text("Nothing was stored")
    expect(page.locator(".failed")).to_contain_text("=1+1")
    assert sql("SELECT name FROM system.streams") == []
    shot(page, "load-refused")

    page.fill("#ddl", ddl)
    press(page, "Create and load")
    expect(page.get_by_text("Loaded 3,000 rows into sales")).to_be_visible()
    assert sql("SELECT min(amount) AS least FROM sales") == [{"least": -2999.5}]
    shot(page, "loaded")
    for place, outcome in enumerate(["SELECT in", "CREATE MATERIALIZED VIEW in"]):
        page.click("#nav-load")
        page.get_by_role("button", name="Open in the editor").nth(place).click()
        press(page, "Run")
        expect(page.locator("#outcome")).to_contain_text(outcome)


def an_existing_stream_is_appended_to_only_on_request(page: Page) -> None:
    page.click("#nav-load")
    for buttons in [["Create and load"], ["Create and load", "Append to days"]]:
        pick(page, "days.ndjson", '{"n": 1}\n')
        for name in buttons:
            press(page, name)
        expect(page.get_by_text("Loaded 1 row into days")).to_be_visible()
    assert sql("SELECT count(*) AS n FROM days") == [{"n": 2}]


def bad_files_are_explained(page: Page) -> None:
    pick(page, "cut.json", '[{"a": 1}, {"a"')
    expect(page.locator(".failed")).to_contain_text("cut.json")
    pick(page, f"{MARKUP}.csv", "n,day\n1,03/04/2024\n")
    page.get_by_text("Reading options").click()
    page.get_by_label("Date order").select_option("dmy")
    expect(page.get_by_role("heading", name=MARKUP)).to_be_visible()
    page.fill("#ddl", "CREATE STREAM dates (n BIGINT, day DATE)")
    press(page, "Create and load")
    expect(page.get_by_text("Loaded 1 row into dates")).to_be_visible()
    assert sql("SELECT day FROM dates") == [{"day": "2024-04-03"}]


def a_download_has_the_whole_result(page: Page) -> None:
    run(page, 'SELECT note AS "=n", amount::float8 AS a FROM sales ORDER BY sale_id', "SELECT in")
    shot(page, "result")
    lines = download(page, "CSV")
    assert lines[:3] == ["\ufeff'=n,a", "'=1+1,-0.5", f"{MARKUP},-1.5"], lines[:3]
    assert len(lines) == 1 + ROW_COUNT
    rows = [json.loads(line) for line in download(page, "NDJSON")]
    assert rows == [{"=n": NOTES[n % 3], "a": -n - 0.5} for n in range(ROW_COUNT)]
    assert page.locator("main img").count() == 0, "data became HTML"


def a_result_too_large_to_show_is_saved_whole_or_not_at_all(page: Page) -> None:
    wide = "repeat('x', 1000) AS x FROM generate_series(1, 100000)"
    run(page, f"SELECT {wide} LIMIT 40000", "Failed after")
    assert len(download(page, "CSV")) == 1 + 40_000
    run(page, f"SELECT 1 / (90000 - value) AS n, {wide}", "Failed after")
    for kind, reason in [("NDJSON", "division by zero"), ("CSV", "broke off")]:
        press(page, f"Download {kind}")
        expect(page.locator(".downloads .trouble")).to_contain_text(reason)


def columns_and_rows_of_a_view_are_shown(page: Page) -> None:
    sql(
        "CREATE STREAM spread (sale_id BIGINT, note TEXT, sold_at TIMESTAMP) "
        "PARTITION BY (sale_id) WITH (partitions = 4, event_time = 'sold_at')"
    )
    sql("INSERT INTO spread SELECT sale_id, note, sold_at FROM sales")
    sql(
        f"CREATE MATERIALIZED VIEW {LONG_NAME} AS SELECT note, count(*) AS sales, "
        "tumble(sold_at, INTERVAL '1 hour') AS hour FROM spread GROUP BY 1, 3"
    )
    page.click("#nav-tables")
    view = page.locator('[aria-label="Views"] tr', has_text=LONG_NAME)
    expect(view.locator('[data-name="Partial groups"]')).to_have_text("12")
    view.get_by_role("link", name="Columns").click()
    expect(page.locator("#row-count")).to_have_text("3 rows")
    names = page.locator('[aria-label="Columns"] td:first-child')
    expect(names).to_have_text(["note", "sales", "hour"])
    sql("CREATE MATERIALIZED VIEW pairs AS SELECT a.note FROM spread a JOIN sales USING (sale_id)")
    page.goto(f"{BASE}/console/#tables?pairs")
    join = page.locator(".operators g", has_text="Inner Join")
    expect(join.locator(".fact").first).to_contain_text(" entries, ")
    expect(join.locator(".fact").last).to_contain_text("/s")


def every_value_is_visible_at_every_width(browser: Browser) -> None:
    for width in [1280, 1024, 390]:
        for theme in ["light", "dark"]:
            page = browser.new_page(viewport={"width": width, "height": 800}, color_scheme=theme)
            for name, ready in [("tables", ".moment"), ("tables?spread", "td"), ("load", ".drop")]:
                page.goto("about:blank")
                page.goto(f"{BASE}/console/#{name}")
                expect(page.locator(ready).first).to_be_visible()
                if name == "load":
                    pick(page, "sales.csv", SALES)
                    expect(page.locator("#ddl")).to_be_visible()
                shot(page, f"{name.replace('?', '-')}-{width}-{theme}")
                assert page.evaluate("document.documentElement.scrollWidth") <= width, name
                hidden = page.evaluate(HIDDEN_CELLS)
                assert hidden == [], (name, width, hidden)
            page.close()


def main() -> None:
    expect.set_options(timeout=WAIT_MS)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        page = browser.new_page(viewport={"width": 1280, "height": 800})
        errors: list[str] = []
        page.on("pageerror", lambda error: errors.append(str(error)))
        a_dropped_file_becomes_a_stream(page)
        an_existing_stream_is_appended_to_only_on_request(page)
        bad_files_are_explained(page)
        a_download_has_the_whole_result(page)
        a_result_too_large_to_show_is_saved_whole_or_not_at_all(page)
        columns_and_rows_of_a_view_are_shown(page)
        assert errors == [], errors
        every_value_is_visible_at_every_width(browser)
        browser.close()


main()
