/** Counts what an import has done, prints its report, and decides whether it has succeeded. */
import {
  countNoun,
  encodeBytesField,
  formatCount,
  formatOneLine,
  printJson,
  Unhealthy,
} from '../output.js';
import type { KeyRejected } from './connection.js';
import { describeSkippedData, type SkippedData } from './skipped-keys.js';

/** Counts the keys of one category in the report, and keeps the first few as examples. */
class KeyCountWithExamples {
  count = 0;
  readonly examples: { readonly key: Buffer; readonly detail: string }[] = [];

  add(key: Buffer, detail = ''): void {
    this.count += 1;
    if (this.examples.length < examplesMax) this.examples.push({ key, detail });
  }
}

const examplesMax = 10;

/** The results of one pass over all keys of an import. */
export class PassStats {
  /** The number of keys that already had the same value on both servers. */
  equal = 0;
  copied = 0;
  /** The number of keys of a snapshot that had expired before they could be copied. */
  expired = 0;
  /** The keys that are still missing in the target, or have another value there. */
  readonly different = new KeyCountWithExamples();
  /** The keys that exist only in the target. */
  readonly extra = new KeyCountWithExamples();
  /** The keys that could not be copied, by category of problem. */
  readonly rejected = new Map<string, KeyCountWithExamples>();

  addRejected(key: Buffer, { kind, message }: KeyRejected): void {
    const group = this.rejected.get(kind) ?? new KeyCountWithExamples();
    this.rejected.set(kind, group);
    group.add(key, message === kind ? '' : message);
  }

  /** The number of keys that differ or could not be copied. */
  get problems(): number {
    return [this.different, ...this.rejected.values()].reduce((sum, { count }) => sum + count, 0);
  }
}

export interface ImportResult {
  /** The copy pass of an import that scans its source twice. */
  readonly firstPass?: PassStats | undefined;
  /** The pass that shows whether both sides are equal. It is the only pass when a snapshot is imported. */
  readonly lastPass: PassStats;
  readonly isFromSnapshot?: boolean;
  /** With `--follow`, the number of times that a key was brought up to date. */
  readonly updates?: number;
  readonly skipped: SkippedData;
  /** The databases that are empty in the source, and in which `--delete` has left selected keys. */
  readonly sparedDatabases: readonly number[];
  /** True if the import has given up waiting for a node of Quorate, which may still execute its commands. */
  readonly hasAbandonedCommands: boolean;
}

export interface ReportOptions {
  readonly copies: boolean;
  readonly replaces: boolean;
  readonly deletes: boolean;
  readonly isJson: boolean;
  /** True with `--partial`: the user accepts that `SkippedData` is not imported, and `sparedDatabases`. */
  readonly isPartial?: boolean;
}

/**
 * Prints the report, and throws Unhealthy unless the import is complete. Success tells the user that
 * applications can switch over to Quorate.
 */
export function reportImport(source: string, result: ImportResult, options: ReportOptions): void {
  const {
    skipped,
    sparedDatabases,
    hasAbandonedCommands,
    lastPass: { problems },
  } = result;
  if (options.isJson) printJson(formatReportJson(result));
  else for (const line of formatReport(result, options)) console.log(line);
  const missing = options.isPartial === true ? '' : describeSkippedData(skipped).join(', ');
  const spared = sparedDatabases.map(
    (database) =>
      `database ${database} is empty in the source, so --delete has spared the keys that it has in Quorate`,
  );
  if (options.isPartial === true) for (const warning of spared) console.error(warning);
  const reasons = [
    problems > 0 && `Quorate and ${source} differ in ${formatKeyCount(problems)}`,
    skipped.isStaleReplica &&
      `${source} is a replica whose link to its primary is or was down, so it may lack writes: import from the primary`,
    missing !== '' && `left behind on ${source}: ${missing} (--partial accepts that)`,
    spared.length > 0 &&
      options.isPartial !== true &&
      `${spared.join('; ')}: delete them if an earlier import has left them, or add --partial if they are another application's`,
    hasAbandonedCommands &&
      (options.copies || options.deletes) &&
      'a node of Quorate has left commands unanswered, and may overwrite newer values when it resumes: ' +
        'restart or kill every node that is frozen, and then repeat the import with --replace --delete',
  ].filter((reason) => reason !== false);
  if (reasons.length > 0) throw new Unhealthy(reasons.join('; '));
}

export function formatReport(
  {
    firstPass: first,
    lastPass: last,
    isFromSnapshot = false,
    updates,
    skipped,
  }: Omit<ImportResult, 'sparedDatabases' | 'hasAbandonedCommands'>,
  { copies, replaces, deletes }: ReportOptions,
): readonly string[] {
  const lines: string[] = [];
  const add = (count: number, text: string): void => {
    if (count > 0) lines.push(`${formatKeyCount(count)} ${text}`);
  };
  if (copies) lines.push(`${formatKeyCount((first ?? last).copied)} copied`);
  if (isFromSnapshot && copies) add(last.equal, 'already equal');
  else {
    add(last.copied, 'copied again: the source has changed them meanwhile');
    lines.push(`${formatKeyCount(last.equal + last.copied)} equal`);
  }
  add(last.expired, 'already expired');
  if (updates !== undefined) lines.push(`${countNoun(updates, 'update')} since the snapshot`);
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
  return [...lines, ...describeSkippedData(skipped).map((what) => `${what} not copied`)];
}

function formatReportJson(result: ImportResult): object {
  const { firstPass: first, lastPass: last, isFromSnapshot = false, updates } = result;
  const { databases, functions, isStaleReplica, others } = result.skipped;
  const group = ({ count, examples }: KeyCountWithExamples): object => ({
    count,
    examples: examples.map(({ key, detail }) => ({
      ...encodeBytesField('key', key),
      ...(detail === '' ? {} : { detail }),
    })),
  });
  return {
    copied: (first ?? last).copied,
    copied_again: updates ?? (isFromSnapshot ? 0 : last.copied),
    ...(isFromSnapshot && { expired: last.expired }),
    equal: last.equal + last.copied,
    different: group(last.different),
    refused: Object.fromEntries([...last.rejected].map(([kind, each]) => [kind, group(each)])),
    only_in_quorate: group(last.extra),
    left_behind: { databases, functions, stale_replica: isStaleReplica, others },
  };
}

/**
 * Formats the example keys of a sample with their details, followed by the number of remaining
 * keys.
 */
function formatExamples({ count, examples }: KeyCountWithExamples): string {
  const names = examples.map(
    ({ key, detail }) => `${formatOneLine(key)}${detail === '' ? '' : ` (${detail})`}`,
  );
  const remaining = count - examples.length;
  return [...names, ...(remaining > 0 ? [`${formatCount(remaining)} more`] : [])].join(', ');
}

export function formatKeyCount(count: number): string {
  return countNoun(count, 'key');
}
