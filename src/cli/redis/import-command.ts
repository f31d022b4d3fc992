/**
 * Implements `quorate redis import`: connects to both servers, copies and compares the keys, and
 * prints the report.
 */
import { formatAddress } from '../../config/address.js';
import {
  formatCount,
  printJson,
  formatTextOrBase64,
  encodeBytesField,
  Unhealthy,
  UsageError,
} from '../output.js';
import { onInterrupt } from '../terminal.js';
import { RedisConnection, type ServerOptions } from './connection.js';
import { describeUncomparedDatabases, pairDatabases } from './databases.js';
import { PassStats, RedisImport, type KeyCountWithExamples, type ImportOptions } from './import.js';
import {
  formatCountWithNoun,
  describeSkippedData,
  findSkippedData,
  type SkippedData,
} from './skipped-keys.js';
import { RedisStore } from './store.js';

export interface ImportRequest extends ImportOptions {
  readonly source: ServerOptions;
  readonly target: ServerOptions;
  readonly isJson: boolean;
  /**
   * True with `--partial`: the user accepts that other databases and Redis functions are not
   * imported.
   */
  readonly isPartial?: boolean;
}

interface DatabaseSource {
  readonly store: RedisStore;
  readonly targetDatabase: number;
}

interface ImportResult {
  /** The result of the first copy pass. It is undefined with `--verify-only`. */
  readonly firstPass: PassStats | undefined;
  /** The result of the final pass, which compares both servers. */
  readonly lastPass: PassStats;
}

export async function runImport(request: ImportRequest): Promise<void> {
  const { source, target, isJson } = request;
  const connections: RedisConnection[] = [];
  const release = onInterrupt(() => {
    console.error('\nthe import is incomplete: the same command continues it');
  });
  try {
    const open = async (server: ServerOptions): Promise<RedisConnection> => {
      const connection = await RedisConnection.open(server);
      connections.push(connection);
      return connection;
    };
    const from = await open(source);
    const to = await open(target);
    if (!to.info.includes('quorate_version'))
      throw new UsageError(`--to: ${formatAddress(target)} is not a Quorate node`);
    const before = await from.readInfoOfPrimaries();
    const pairs = await pairDatabases(request, from, to);
    const imported = pairs.map((pair) => pair.from);
    if (pairs.every((pair) => pair.to === 0))
      rejectUnsafeDelete(findSkippedData(before, imported), request);
    const sources: DatabaseSource[] = [];
    for (const { from: database, to: targetDatabase } of pairs) {
      const connection = database === source.database ? from : await open({ ...source, database });
      sources.push({ store: new RedisStore(connection), targetDatabase });
    }
    const result = await copyAndCompare(sources, new RedisStore(to), request);
    const skipped = findSkippedData([...before, ...(await from.readInfoOfPrimaries())], imported);
    if (isJson) printJson({ ...formatReportJson(result), left_behind: formatSkippedJson(skipped) });
    else {
      for (const line of formatReport(result, request)) console.log(line);
      for (const what of describeSkippedData(skipped)) console.log(`${what} not copied`);
    }
    if (request.targetDatabase === undefined)
      for (const warning of await describeUncomparedDatabases(pairs, to)) console.error(warning);
    requireCompleteImport(result.lastPass, skipped, request);
  } finally {
    release();
    for (const connection of connections) connection.close();
  }
}

/**
 * Rejects `--delete` in database 0 if the source has keys in databases that are not copied. An
 * earlier import of one of those may have put its keys there.
 */
function rejectUnsafeDelete(
  { databases }: SkippedData,
  { deletes, isPartial }: ImportRequest,
): void {
  if (!deletes || isPartial === true || databases.length === 0) return;
  const numbers = databases.map(({ database }) => database).join(', ');
  throw new UsageError(
    `--delete would also delete what was imported from other databases of the source (${numbers}): ` +
      'leave it out, or add --partial if none of the selected keys came from them',
  );
}

/**
 * Throws Unhealthy unless the import is complete. Success tells the user that applications can
 * switch over to Quorate.
 */
function requireCompleteImport(
  { problems }: PassStats,
  skipped: SkippedData,
  request: ImportRequest,
): void {
  const source = formatAddress(request.source);
  const missing = request.isPartial === true ? '' : describeSkippedData(skipped).join(', ');
  const reasons = [
    problems > 0 && `Quorate and ${source} differ in ${formatKeyCount(problems)}`,
    skipped.isStaleReplica &&
      `${source} is a replica whose link to its primary is or was down, so it may lack writes: import from the primary`,
    missing !== '' && `left behind on ${source}: ${missing} (--partial accepts that)`,
  ].filter((reason) => reason !== false);
  if (reasons.length > 0) throw new Unhealthy(reasons.join('; '));
}

function formatSkippedJson({ databases, functions, isStaleReplica }: SkippedData): object {
  return { databases, functions, stale_replica: isStaleReplica };
}

async function copyAndCompare(
  sources: readonly DatabaseSource[],
  to: RedisStore,
  options: ImportOptions,
): Promise<ImportResult> {
  // Progress is shown only on a terminal, because it would clutter a pipe or a log.
  const isShown = process.stderr.isTTY;
  const runPhase = async (
    name: string,
    stats: PassStats,
    action: (run: RedisImport, stats: PassStats) => Promise<unknown>,
  ): Promise<PassStats> => {
    for (const { store, targetDatabase } of sources) {
      const step = targetDatabase === 0 ? name : `database ${targetDatabase}, ${name}`;
      const showProgress = (count: number): void => {
        if (isShown) process.stderr.write(`\r${step}: ${formatKeyCount(count)}`);
      };
      await action(new RedisImport(store, to, { ...options, targetDatabase }, showProgress), stats);
      if (isShown) process.stderr.write('\n');
    }
    return stats;
  };
  const first = options.copies
    ? await runPhase('copying', new PassStats(), (run, stats) => run.runCopyPass(false, stats))
    : undefined;
  const last = await runPhase('comparing', new PassStats(), (run, stats) =>
    run.runCopyPass(true, stats),
  );
  await runPhase('looking for deleted keys', last, (run, stats) => run.handleTargetOnlyKeys(stats));
  return { firstPass: first, lastPass: last };
}

function formatReport(
  { firstPass: first, lastPass: last }: ImportResult,
  { copies, replaces, deletes }: ImportOptions,
): readonly string[] {
  const lines: string[] = [];
  const add = (count: number, text: string): void => {
    if (count > 0) lines.push(`${formatKeyCount(count)} ${text}`);
  };
  if (first !== undefined) lines.push(`${formatKeyCount(first.copied)} copied`);
  add(last.copied, 'copied again: the source has changed them meanwhile');
  lines.push(`${formatKeyCount(last.equal + last.copied)} equal`);
  const { different, extra } = last;
  const changed = different.count - (first ?? last).different.count;
  const since = changed > 0 ? ` (${formatCount(changed)} of them since the copy)` : '';
  const what = copies ? 'different' : 'missing in Quorate or different';
  const replacing = copies && !replaces ? ', --replace copies them' : '';
  add(different.count, `${what}${since}${replacing}: ${formatExamples(different)}`);
  for (const [kind, group] of last.rejected)
    add(group.count, `not copied, ${kind}: ${formatExamples(group)}`);
  const deleting = deletes ? 'deleted' : '--delete deletes them';
  add(extra.count, `only in Quorate, ${deleting}: ${formatExamples(extra)}`);
  return lines;
}

function formatReportJson({ firstPass: first, lastPass: last }: ImportResult): object {
  const group = ({ count, examples }: KeyCountWithExamples): object => ({
    count,
    examples: examples.map(({ key, detail }) => ({
      ...encodeBytesField('key', key),
      ...(detail === '' ? {} : { detail }),
    })),
  });
  return {
    copied: first?.copied ?? 0,
    copied_again: last.copied,
    equal: last.equal + last.copied,
    different: group(last.different),
    refused: Object.fromEntries([...last.rejected].map(([kind, each]) => [kind, group(each)])),
    only_in_quorate: group(last.extra),
  };
}

/**
 * Formats the example keys of a sample with their details, followed by the number of remaining
 * keys.
 */
function formatExamples({ count, examples }: KeyCountWithExamples): string {
  const names = examples.map(
    ({ key, detail }) => `${formatTextOrBase64(key)}${detail === '' ? '' : ` (${detail})`}`,
  );
  const remaining = count - examples.length;
  return [...names, ...(remaining > 0 ? [`${formatCount(remaining)} more`] : [])].join(', ');
}

function formatKeyCount(count: number): string {
  return formatCountWithNoun(count, 'key');
}
