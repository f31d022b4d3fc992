/**
 * `--only standby` measures a standby's lag under sustained load, its promotion, and the peak memory of
 * the commands. It runs once with a tenth of `--keys`, and once with all of them.
 *
 * The load overwrites the keys in turn, so the size of the data stays the same. Both clusters and all
 * commands share this machine, and the load takes whatever CPU time they leave.
 */
import { z } from 'zod';
import { printTable } from '../../../src/cli/output.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { formatFigure, scaleKeyCount, type ComparisonOptions } from '../compare/rounds.js';
import { cycleKeys, limitDuration } from '../load/key-space.js';
import { writeRedisKey } from '../load/redis-keys.js';
import { takePeakRssMiB } from '../process-figures.js';
import { withSystem } from '../stores/compared-store.js';
import { startDefaultCluster } from '../stores/default-cluster.js';
import { countKeys, runPuts } from '../stores/quorate-cluster.js';
import { withCommand, type MeasuredCommand } from './measured-command.js';
import { choosePointTiming, withLocation, withPoints, type PointTiming } from './point-schedule.js';
import { summarizeLag, type AppliedPoint } from './standby-lag.js';

/** This is also the default of `quorate standby follow`. */
const shards = 8;
const requestsPerConnection = 4;
const sizeFactor = 10;
const lagIntervalsTarget = 3;
const startTimeoutMs = 60_000;

interface Run extends PointTiming {
  readonly keys: number;
  readonly loadSeconds: number;
  readonly location: string;
}

/** Maps the title of each row to its figure, in the order of the rows. */
type Figures = Readonly<Record<string, number>>;

const longestLagTitle = 'longest lag, intervals';
const appliedPointSchema = z.object({ takenAt: z.iso.datetime() });

async function startEmptyNodes(directory: string): Promise<LocalCluster> {
  const flags = { 'cluster-id': 'standby', 'log-level': 'warn' };
  const cluster = await LocalCluster.prepare({ nodes: 3, directory, basePort: 0, flags });
  try {
    for (const id of cluster.ids) cluster.startNode(id);
    await cluster.waitFor('the nodes answer', startTimeoutMs, async () => {
      return (await cluster.statuses()).length === cluster.ids.length;
    });
  } catch (error) {
    await cluster.stop();
    throw error;
  }
  return cluster;
}

function listAppliedPoints({ results }: MeasuredCommand): readonly AppliedPoint[] {
  return results.map(({ json, arrivedMs }) => ({
    takenMs: Date.parse(appliedPointSchema.parse(JSON.parse(json)).takenAt),
    appliedMs: arrivedMs,
  }));
}

/** Waits for a point that is taken from now on, so that the first copy does not count as lag. */
function waitUntilCaughtUp(agent: MeasuredCommand): Promise<void> {
  const nowMs = Date.now();
  return agent.waitFor(() => listAppliedPoints(agent).some(({ takenMs }) => takenMs >= nowMs));
}

function takePeakMib(command: MeasuredCommand): number {
  command.requireRunning();
  return takePeakRssMiB(command.pid);
}

async function measureFollowing(
  { keys, loadSeconds, intervalSeconds }: Run,
  addresses: readonly string[],
  [backupRun, agent]: readonly [MeasuredCommand, MeasuredCommand],
): Promise<Figures> {
  const copyStartMs = Date.now();
  await agent.waitForFirstResult();
  const copySeconds = (Date.now() - copyStartMs) / 1000;
  await waitUntilCaughtUp(agent);
  const [backupMib, copyMib] = [takePeakMib(backupRun), takePeakMib(agent)];
  const startMs = Date.now();
  const nextKey = limitDuration(cycleKeys(keys), loadSeconds);
  const load = await runPuts(addresses, requestsPerConnection, nextKey, writeRedisKey);
  const lag = summarizeLag(listAppliedPoints(agent), startMs, Date.now());
  return {
    'first copy to the standby, s': copySeconds,
    'load, puts/s': load.operations / load.seconds,
    'median lag, s': lag.medianSeconds,
    'median lag, intervals': lag.medianSeconds / intervalSeconds,
    'longest lag, s': lag.maxSeconds,
    [longestLagTitle]: lag.maxSeconds / intervalSeconds,
    'backup run, first backup, peak MiB': backupMib,
    'backup run, under load, peak MiB': takePeakMib(backupRun),
    'standby follow, first copy, peak MiB': copyMib,
    'standby follow, under load, peak MiB': takePeakMib(agent),
  };
}

/** Promotes the standby as after a disaster, and checks that it has all keys. */
function measurePromotion({ location, keys }: Run, standby: LocalCluster): Promise<Figures> {
  const startMs = performance.now();
  return withCommand(['standby', 'promote', location], standby.endpoints, async (command) => {
    const { peakMib } = await command.waitForExit();
    const seconds = (performance.now() - startMs) / 1000;
    const guard = /watching for new points for ([\d.]+) s/.exec(command.messages);
    if (guard === null) throw new Error(`the promotion had no guard:\n${command.messages}`);
    const found = await countKeys(standby);
    if (found !== keys) throw new Error(`the promoted cluster has ${found} of ${keys} keys`);
    return {
      'standby promote, peak MiB': peakMib,
      'promotion, s': seconds,
      "  of it the guard's wait for new points, s": Number(guard[1]),
      '  the rest, s': seconds - Number(guard[1]),
    };
  });
}

function measureSites(run: Run, standby: LocalCluster): Promise<Figures> {
  const { location, keys } = run;
  return withSystem(
    (directory) => startDefaultCluster(directory, shards),
    async (primary) => {
      await primary.loadKeys(keys);
      return withPoints(primary.addresses, location, run, (backupRun) =>
        withCommand(['standby', 'follow', location], standby.endpoints, async (agent) => {
          const following = await measureFollowing(run, primary.addresses, [backupRun, agent]);
          // A standby sees only the location, so this is the same as the loss of the primary.
          await backupRun.stop();
          return { ...following, ...(await measurePromotion(run, standby)) };
        }),
      );
    },
  );
}

export async function measureStandby(options: ComparisonOptions): Promise<void> {
  const timing = choosePointTiming(options);
  // A lag that keeps growing needs several intervals to show.
  const loadSeconds = 2 * options.turns * timing.roundSeconds;
  const smallKeys = Math.round(scaleKeyCount(options) / sizeFactor);
  const sizes = [smallKeys, sizeFactor * smallKeys];
  console.log(
    `${options.scale < 1 ? 'SHORTENED RUN: ' : ''}Two clusters of 3 nodes and ${shards} shards, a point every ` +
      `${timing.intervalSeconds} s, and ${loadSeconds} s of overwrites at 64 x ${requestsPerConnection}.`,
  );
  const columns: Figures[] = [];
  for (const keys of sizes) {
    const figures = await withLocation((location) =>
      withSystem(startEmptyNodes, (standby) =>
        measureSites({ ...timing, keys, loadSeconds, location }, standby),
      ),
    );
    process.stderr.write(`${keys} keys: ${Object.values(figures).map(formatFigure).join(' | ')}\n`);
    columns.push(figures);
  }
  const rows = Object.keys(columns[0] ?? {}).map((title) => {
    const [small = NaN, large = NaN] = columns.map((figures) => figures[title]);
    const verdict = Math.max(small, large) < lagIntervalsTarget ? '' : ' MISSED';
    const target = title === longestLagTitle ? `< ${lagIntervalsTarget}${verdict}` : '';
    return [title, ...[small, large, large / small].map(formatFigure), target];
  });
  const sizeTitles = sizes.map((keys) => `${keys.toLocaleString('en')} keys`);
  printTable(['', ...sizeTitles, 'ratio', 'target'], rows);
}
