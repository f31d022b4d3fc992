/** Collects the figures of this node and its process for the INFO command of Redis. */
import { randomBytes } from 'node:crypto';
import { machine, release, totalmem, type } from 'node:os';
import { KiB } from '../runtime/bytes.js';
import { packageVersion } from '../config/package-version.js';
import type { Clock } from '../runtime/clock.js';
import type { CommandCounts } from '../observe/command-counts.js';
import { keyspaceCounts } from '../observe/keyspace-counts.js';
import type { InfoSection } from '../resp/definition/command.js';
import { buildCommandStatsSection } from '../resp/commands/server/server-report.js';

export class RedisReport {
  private readonly clock: Clock;
  private readonly commandCounts: CommandCounts;
  private readonly node: number;
  private readonly runId = randomBytes(20).toString('hex');
  private readonly startedMs: number;
  private keyspaceCountsAtReset = { ...keyspaceCounts };
  private lastSample: { readonly atMs: number; readonly calls: number; readonly rate: number };

  constructor(clock: Clock, commandCounts: CommandCounts, node: number) {
    this.clock = clock;
    this.commandCounts = commandCounts;
    this.node = node;
    this.startedMs = clock.monotonicMs();
    this.lastSample = { atMs: this.startedMs, calls: 0, rate: 0 };
  }

  /** Measures the commands per second since the last call. Called about once a second. */
  sampleRate(): void {
    const [atMs, calls] = [this.clock.monotonicMs(), this.countCalls()];
    const seconds = Math.max(1, atMs - this.lastSample.atMs) / 1000;
    this.lastSample = { atMs, calls, rate: Math.round((calls - this.lastSample.calls) / seconds) };
  }

  /** Handles CONFIG RESETSTAT. */
  reset(): void {
    this.commandCounts.reset();
    this.keyspaceCountsAtReset = { ...keyspaceCounts };
    this.lastSample = { atMs: this.clock.monotonicMs(), calls: 0, rate: 0 };
  }

  buildSections(): Readonly<Record<string, InfoSection>> {
    const { user, system } = process.cpuUsage();
    const uptimeSeconds = Math.floor((this.clock.monotonicMs() - this.startedMs) / 1000);
    const before = this.keyspaceCountsAtReset;
    return {
      Server: {
        quorate_version: packageVersion,
        quorate_node: this.node,
        os: `${type()} ${release()} ${machine()}`,
        arch_bits: 64,
        process_id: process.pid,
        run_id: this.runId,
        server_time_usec: Math.floor(this.clock.wallMs() * 1000),
        uptime_in_seconds: uptimeSeconds,
        uptime_in_days: Math.floor(uptimeSeconds / 86_400),
      },
      Memory: buildMemorySection(),
      CPU: { used_cpu_sys: system / 1e6, used_cpu_user: user / 1e6 },
      Stats: {
        total_commands_processed: this.countCalls(),
        instantaneous_ops_per_sec: this.lastSample.rate,
        keyspace_hits: keyspaceCounts.hits - before.hits,
        keyspace_misses: keyspaceCounts.misses - before.misses,
        expired_keys: keyspaceCounts.expired - before.expired,
        // Quorate never evicts keys.
        evicted_keys: 0,
      },
      Commandstats: buildCommandStatsSection(this.commandCounts.stats()),
    };
  }

  private countCalls(): number {
    return [...this.commandCounts.stats()].reduce((sum, [, { calls }]) => sum + calls, 0);
  }
}

/** The data is on disk, so the used memory is the resident size of the process. */
function buildMemorySection(): InfoSection {
  const rss = process.memoryUsage.rss();
  const sizes = {
    used_memory: rss,
    used_memory_rss: rss,
    used_memory_peak: Math.max(rss, process.resourceUsage().maxRSS * KiB),
    total_system_memory: totalmem(),
    maxmemory: 0,
  };
  const fields = Object.entries(sizes).flatMap(([name, bytes]): [string, string | number][] => [
    [name, bytes],
    [`${name}_human`, formatRedisBytes(bytes)],
  ]);
  return { ...Object.fromEntries(fields), maxmemory_policy: 'noeviction' };
}

/** Formats a size as Redis does, for example as 0B or 11.41M. */
function formatRedisBytes(bytes: number): string {
  if (bytes < KiB) return `${bytes}B`;
  const power = Math.floor(Math.log2(bytes) / 10);
  return `${(bytes / KiB ** power).toFixed(2)}${'BKMGTP'.charAt(power)}`;
}
