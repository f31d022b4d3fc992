/** Starts an installed Chromium for the browser tests and the screenshot. Nothing is downloaded. */
import { existsSync } from 'node:fs';
import { chromium, type Browser } from 'playwright-core';

/** The program, which the variable CHROMIUM overrides. Debian's package installs the default. */
const chromiumPath = process.env['CHROMIUM'] ?? '/usr/bin/chromium';

export const hasChromium = existsSync(chromiumPath);

/** The browser resolves names under `.test` to the loopback address, and no other name at all. */
export function launchChromium(): Promise<Browser> {
  if (!hasChromium)
    throw new Error(
      `${chromiumPath} does not exist: install Chromium, or set CHROMIUM to its path`,
    );
  return chromium.launch({
    executablePath: chromiumPath,
    args: [
      '--disable-background-networking',
      '--disable-gpu',
      '--no-proxy-server',
      '--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1',
    ],
  });
}
