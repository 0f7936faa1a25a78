// Signs in to a site behind oauth2-proxy, in Chromium. Usage: node sign-in.mjs ADDRESS CHROMIUM
import assert from "node:assert/strict";
import { createRequire } from "node:module";

const { chromium } = createRequire(new URL("../../ctl/ui/", import.meta.url))("playwright-core");
const [address, executablePath] = process.argv.slice(2);
const args = [`--host-resolver-rules=MAP app.test ${address}, MAP * ~NOTFOUND`, "--no-proxy-server"];
const browser = await chromium.launch({ executablePath, args });
try {
  const extraHTTPHeaders = { "X-Auth-Request-User": "root" };
  const page = await browser.newPage({ ignoreHTTPSErrors: true, extraHTTPHeaders });
  const signIn = async (password) => {
    await page.fill("input[name=username]", "ann");
    await page.fill("input[name=password]", password);
    const [response] = await Promise.all([page.waitForNavigation(), page.press("input[name=password]", "Enter")]);
    return response;
  };

  assert.equal((await page.goto("http://app.test/reports?year=1")).status(), 403);
  assert.equal((await signIn("wrong")).status(), 401);
  await page.goto("https://app.test/reports?year=1");
  const seen = await (await signIn("secret")).json();
  assert.equal(page.url(), "https://app.test/reports?year=1");
  assert.equal(seen.headers["x-auth-request-user"], "ann");
  assert.equal((await page.goto("https://app.test/other")).status(), 200);
  assert.equal((await page.goto("https://app.test/oauth2/sign_out?rd=/other")).status(), 403);
} finally {
  await browser.close();
}
