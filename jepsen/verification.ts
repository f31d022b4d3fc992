/**
 * Implements `--verify`: the cluster compares its replicas all the time, while keys expire. No fault
 * of such a run damages a replica, so any difference is a bug in the replication or in the comparison.
 */
import { readFileSync, statSync } from 'node:fs';
import type { StatusReply } from '../src/client/index.js';
import type { LocalCluster } from '../src/testing/local-cluster.js';
import { tryRequest } from './nemesis/nemesis.js';
import type { Random } from './random.js';
import { pollUntil, sleep } from './shell.js';
import { encodeUtf8 } from './workloads/workload.js';

type VerificationStatus = NonNullable<StatusReply['verification']>;

const checkEveryMs = 300;
const resultTimeoutMs = 60_000;
const expiringKeyCount = 500;
const ttlMsMax = 2000;
const writeIntervalMs = 50;

/** A node logs this message when it takes a replica out of service, however briefly. */
const quarantineMessage = 'replica quarantined';

export class ContinuousVerification {
  private readonly cluster: LocalCluster;
  /** The size of each log file when this run began. Lines before that offset are from earlier runs. */
  private readonly logOffsets: ReadonlyMap<string, number>;
  private checksAtStart = 0;

  private constructor(cluster: LocalCluster) {
    this.cluster = cluster;
    this.logOffsets = new Map(
      cluster.nodes.map(({ logFile }) => [logFile, statSync(logFile).size]),
    );
  }

  static async start(cluster: LocalCluster): Promise<ContinuousVerification> {
    const verification = new ContinuousVerification(cluster);
    verification.checksAtStart = (await verification.waitForChecks(0)).checks;
    await cluster.admin.changeCluster({
      kind: 'setSetting',
      name: 'checkEveryMs',
      value: checkEveryMs,
    });
    return verification;
  }

  /** Writes keys with short TTLs until `signal` aborts, because most workloads have no expiry. */
  async writeExpiringKeys(random: Random, signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      const key = encodeUtf8(`expiring-${random.integer(1, expiringKeyCount)}`);
      const request = { key, value: key, ttlMs: random.integer(1, ttlMsMax) };
      await tryRequest(() => this.cluster.admin.put(request, { timeoutMs: 2000 }));
      await sleep(writeIntervalMs);
    }
  }

  /** Appends what the cluster has reported during the run, and returns the number of completed checks. */
  async collectProblems(problems: string[]): Promise<number> {
    for (const [file, offset] of this.logOffsets) {
      const lines = readFileSync(file).subarray(offset).toString().split('\n');
      const quarantine = lines.find((line) => line.includes(quarantineMessage));
      if (quarantine !== undefined) problems.push(`${file}: ${quarantine}`);
    }
    const { checks, differences, findings, obstacle } = await this.waitForChecks(
      this.checksAtStart + 1,
    );
    if (checks <= this.checksAtStart) problems.push(`no check has completed: ${obstacle}`);
    if (differences > 0 || findings.length > 0)
      problems.push(`${differences} differences were reported: ${JSON.stringify(findings)}`);
    return checks - this.checksAtStart;
  }

  /** Returns the metadata leader's totals once it has counted `checksMin` checks, or at the timeout. */
  private async waitForChecks(checksMin: number): Promise<VerificationStatus> {
    let reports: readonly VerificationStatus[] = [];
    await pollUntil(resultTimeoutMs, async () => {
      reports = (await this.cluster.statuses()).flatMap(({ verification }) => verification ?? []);
      return reports.length === 1 && reports.every(({ checks }) => checks >= checksMin);
    });
    const [report] = reports;
    if (report === undefined) throw new Error('no node reports the state of the verification');
    return report;
  }
}
