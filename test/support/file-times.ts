/**
 * Mocha root hooks that print the wall and CPU time of each test file, and append them to the record
 * that the variable COST_RECORD names. In parallel mode they run once per file. A file is charged
 * with everything since the end of its worker's previous file, so its imports count too.
 */
import { appendFileSync, readFileSync } from 'node:fs';
import type { Context, RootHookObject } from 'mocha';
import { formatCost, type FileCost } from '../../scripts/file-costs.js';

/** Linux reports CPU times in this unit, whatever the frequency of the kernel's timer. */
const ticksPerSecond = 100;

/** Returns undefined if the process has gone, or if the system has no such file in /proc. */
function readProcessFile(pid: number, name: string): string | undefined {
  try {
    return readFileSync(`/proc/${pid}/${name}`, 'utf8');
  } catch (error) {
    const { code = '' } = error as NodeJS.ErrnoException;
    if (['ENOENT', 'ESRCH', 'EACCES'].includes(code)) return undefined;
    throw error;
  }
}

/**
 * Returns the CPU time of a process and its descendants. Linux adds a child's time to its parent's
 * when the parent waits for it, also after SIGKILL. Children that still run are read one by one.
 * Only an orphan, whose parent has ended before it, is missed.
 */
function readTreeCpuSeconds(pid: number): number | undefined {
  const stat = readProcessFile(pid, 'stat');
  if (stat === undefined) return undefined;
  // The fields after the program's name begin with the third. The 14th to 17th are utime, stime,
  // cutime and cstime.
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
  let seconds =
    fields.slice(11, 15).reduce((sum, field) => sum + Number(field), 0) / ticksPerSecond;
  for (const child of readProcessFile(pid, `task/${pid}/children`)?.match(/\d+/g) ?? [])
    seconds += readTreeCpuSeconds(Number(child)) ?? 0;
  return seconds;
}

/** Without Linux's /proc, the result omits the child processes. */
function readCpuSeconds(): number {
  const { user, system } = process.cpuUsage();
  return readTreeCpuSeconds(process.pid) ?? (user + system) / 1e6;
}

/** The CPU time of the tree falls when a process becomes an orphan, so a difference can be negative. */
const subtractSeconds = (later: number, earlier: number): number =>
  Number(Math.max(0, later - earlier).toFixed(2));

let previous = { wallSeconds: 0, cpuSeconds: 0 };

export const mochaHooks: RootHookObject = {
  afterAll(this: Context): void {
    const root = this.test?.parent;
    const path = (root?.suites[0] ?? root?.tests[0])?.file ?? '';
    const now = { wallSeconds: process.uptime(), cpuSeconds: readCpuSeconds() };
    const cost: FileCost = {
      part: process.env['SUITE_PART'] ?? '',
      file: path.replace(/^.*\/dist\/test\/|\.test\.js$/g, ''),
      wallSeconds: subtractSeconds(now.wallSeconds, previous.wallSeconds),
      cpuSeconds: subtractSeconds(now.cpuSeconds, previous.cpuSeconds),
    };
    previous = now;
    console.log(formatCost(cost));
    const record = process.env['COST_RECORD'];
    if (record !== undefined) appendFileSync(record, `${JSON.stringify(cost)}\n`);
  },
};
