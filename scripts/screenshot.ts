/** Takes the README's screenshot of the dashboard, from a real cluster under load: `npm run screenshot`. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { autopilotModes } from '../src/config/autopilot.js';
import { LocalCluster } from '../src/testing/local-cluster.js';
import { launchChromium } from './chromium.js';
import { projectRoot } from './project-root.js';

const imageFile = join(projectRoot, 'docs/dashboard.png');
const imageBytesMax = 200_000;
/** The load runs this long, so that the chart of requests has several samples. */
const loadMs = 30_000;
const requestsAtOnce = 64;

/** Writes and reads keys until the signal aborts. */
async function generateLoad({ admin }: LocalCluster, signal: AbortSignal): Promise<void> {
  const value = Buffer.alloc(256, 'v');
  for (let round = 0; !signal.aborted; round++) {
    const keys = Array.from({ length: requestsAtOnce }, (_, n) =>
      Buffer.from(`user:${round}:${n}`),
    );
    await Promise.all(keys.map((key) => admin.put({ key, value }).then(() => admin.get({ key }))));
  }
}

/** Takes backups and restore points into a temporary directory until the signal aborts. */
async function takeRestorePoints({ endpoints }: LocalCluster, signal: AbortSignal): Promise<void> {
  const location = mkdtempSync(join(tmpdir(), 'quorate-screenshot-backups-'));
  const args = ['backup', 'run', location, '--point-every', '10s', '-e', endpoints.join()];
  const child = spawn(process.execPath, [join(projectRoot, 'dist/src/cli/quorate.js'), ...args], {
    stdio: 'inherit',
  });
  signal.addEventListener('abort', () => child.kill());
  await once(child, 'exit');
  rmSync(location, { recursive: true });
}

async function takeScreenshot(cluster: LocalCluster): Promise<Buffer> {
  await sleep(loadMs);
  const browser = await launchChromium();
  try {
    const viewport = { width: 1280, height: 930 };
    const page = await browser.newPage({ viewport, deviceScaleFactor: 1.25 });
    await page.goto(`http://${cluster.node(1).httpAddress}/ui/`);
    await page.getByText('The cluster is healthy').waitFor();
    await page.getByText('gRPC p99').waitFor();
    await page.getByText('and the newest, number').waitFor();
    return await page.screenshot();
  } finally {
    await browser.close();
  }
}

const cluster = await LocalCluster.start({
  nodes: 3,
  shards: 4,
  directory: mkdtempSync(join(tmpdir(), 'quorate-screenshot-')),
  isTemporary: true,
  basePort: 0,
  flags: { dashboard: 'full' },
});
try {
  for (const node of cluster.ids)
    await cluster.admin.changeCluster({ kind: 'setLabels', node, labels: { zone: `z${node}` } });
  // Local clusters start without the autopilot, unlike those in production.
  const value = autopilotModes.indexOf('on');
  await cluster.admin.changeCluster({ kind: 'setSetting', name: 'autopilot', value });
  const load = new AbortController();
  const [image] = await Promise.all([
    takeScreenshot(cluster).finally(() => load.abort()),
    generateLoad(cluster, load.signal),
    takeRestorePoints(cluster, load.signal),
  ]);
  if (image.length > imageBytesMax)
    throw new Error(
      `the image has ${image.length} bytes (limit ${imageBytesMax}): lower its scale`,
    );
  writeFileSync(imageFile, image);
  console.log(`wrote ${imageFile} (${image.length} bytes)`);
} finally {
  await cluster.stop();
}
