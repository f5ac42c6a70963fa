"""Uses the console's Logs and Faults views under Compose, where they need the fault token.

Usage: compose-console.py TOKEN. The cluster must allow faults, and have the stream `orders`.
"""

import shutil
import sys

from playwright.sync_api import Browser, Page, expect, sync_playwright

CONSOLE = "http://127.0.0.1:4560/console/"
FLAGS = [
    "--disable-gpu",
    "--disable-quic",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]
LIMIT_MS = 120_000


def visit(browser: Browser, place: str) -> Page:
    """Opens a tab that has no token."""
    page = browser.new_page()
    page.set_default_timeout(LIMIT_MS)
    page.goto(f"{CONSOLE}#{place}")
    return page


def use_logs(page: Page, token: str) -> None:
    page.click("[data-action=isolate]")
    expect(page.locator("#log-error")).to_contain_text("Faults need the token")
    page.fill("#log-token", token)

    page.click("[data-action=isolate]")
    expect(page.locator("#log-rows .diverged")).to_have_count(2)
    page.click("#log-actions [data-action=heal]")
    expect(page.locator("#log-events")).to_contain_text("none was acknowledged")

    page.click("[data-node=az-b] [data-action=kill]")
    expect(page.locator("[data-node=az-b] .who")).to_contain_text("dead for another")
    page.click("[data-node=az-b] [data-action=heal]")
    expect(page.locator("#log-events")).to_contain_text("az-b responds again")


def use_faults(page: Page, token: str) -> None:
    page.check("[value=pause]")
    page.select_option("[name=seconds]", "600")
    page.click("#impose [name=go]")
    expect(page.locator("#impose output")).to_contain_text("token")
    page.fill("#token", token)

    page.click("#impose [name=go]")
    expect(page.locator("#imposed")).to_contain_text("az-c is paused for another 10")
    page.click("#heal > button")
    expect(page.locator("#fault-words")).to_contain_text("No faults are active")


def main(token: str) -> None:
    expect.set_options(timeout=LIMIT_MS)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=FLAGS)
        use_logs(visit(browser, "logs?stream=orders"), token)
        use_faults(visit(browser, "faults?node=az-c"), token)
        browser.close()


if __name__ == "__main__":
    main(sys.argv[1])
