/**
 * Implements `quorate redis import`: connects to both servers, copies and compares the keys, and
 * prints the report.
 */
import { formatAddress } from '../../config/address.js';
import {
  formatCount,
  printJson,
  showBytes,
  textOrBase64,
  Unhealthy,
  UsageError,
} from '../output.js';
import { onInterrupt } from '../terminal.js';
import { Connection, type Server } from './connection.js';
import { Import, type Group, type Tally, type Terms } from './import.js';
import { countNoun, describeLeftBehind, findLeftBehind, type LeftBehind } from './skipped-keys.js';
import { Store } from './store.js';

export interface ImportRequest extends Terms {
  readonly source: Server;
  readonly target: Server;
  readonly isJson: boolean;
  /**
   * True with `--partial`: the user accepts that other databases and Redis functions are not
   * imported.
   */
  readonly isPartial?: boolean;
}

interface Result {
  /** The result of the first copy pass. It is undefined with `--verify-only`. */
  readonly first: Tally | undefined;
  readonly last: Tally;
}

export async function runImport(request: ImportRequest): Promise<void> {
  const { source, target, isJson } = request;
  const connections: Connection[] = [];
  const release = onInterrupt(() => {
    console.error('\nthe import is incomplete: the same command continues it');
  });
  try {
    const open = async (server: Server): Promise<Connection> => {
      const connection = await Connection.open(server);
      connections.push(connection);
      return connection;
    };
    const from = await open(source);
    const to = await open(target);
    if (!to.info.includes('quorate_version'))
      throw new UsageError(`--to: ${formatAddress(target)} is not a Quorate node`);
    const before = await from.readInfos();
    checkDeletion(findLeftBehind(before, source.database), request);
    const result = await copyAndCompare(new Store(from), new Store(to), request);
    const left = findLeftBehind([...before, ...(await from.readInfos())], source.database);
    if (isJson) printJson({ ...jsonOf(result), left_behind: leftBehindJson(left) });
    else {
      for (const line of linesOf(result, request)) console.log(line);
      for (const what of describeLeftBehind(left)) console.log(`${what} not copied`);
    }
    checkComplete(result.last, left, request);
  } finally {
    release();
    for (const connection of connections) connection.close();
  }
}

/**
 * Rejects `--delete` if the source has other databases. Quorate has only one, so its extra keys may
 * come from importing another.
 */
function checkDeletion({ databases }: LeftBehind, { deletes, isPartial }: ImportRequest): void {
  if (!deletes || isPartial === true || databases.length === 0) return;
  const numbers = databases.map(({ database }) => database).join(', ');
  throw new UsageError(
    `--delete would also delete what was imported from other databases of the source (${numbers}): ` +
      'leave it out, or add --partial if none of the selected keys came from them',
  );
}

/**
 * Throws Unhealthy unless the import is complete, so that applications can switch over to Quorate.
 */
function checkComplete({ problems }: Tally, left: LeftBehind, request: ImportRequest): void {
  const source = formatAddress(request.source);
  const missing = request.isPartial === true ? '' : describeLeftBehind(left).join(', ');
  const reasons = [
    problems > 0 && `Quorate and ${source} differ in ${keys(problems)}`,
    left.isStaleReplica &&
      `${source} is a replica whose link to its primary is or was down, so it may lack writes: import from the primary`,
    missing !== '' && `left behind on ${source}: ${missing} (--partial accepts that)`,
  ].filter((reason) => reason !== false);
  if (reasons.length > 0) throw new Unhealthy(reasons.join('; '));
}

function leftBehindJson({ databases, functions, isStaleReplica }: LeftBehind): object {
  return { databases, functions, stale_replica: isStaleReplica };
}

async function copyAndCompare(from: Store, to: Store, terms: Terms): Promise<Result> {
  // Progress is shown only on a terminal, because it would clutter a pipe or a log.
  const isShown = process.stderr.isTTY;
  let step = '';
  const run = new Import(from, to, terms, (count) => {
    if (isShown) process.stderr.write(`\r${step}: ${keys(count)}`);
  });
  const during = async <T>(name: string, act: () => Promise<T>): Promise<T> => {
    step = name;
    const result = await act();
    if (isShown) process.stderr.write('\n');
    return result;
  };
  const first = terms.copies ? await during('copying', () => run.copy(false)) : undefined;
  const last = await during('comparing', () => run.copy(true));
  await during('looking for deleted keys', () => run.findExtra(last));
  return { first, last };
}

function linesOf({ first, last }: Result, { copies, replaces, deletes }: Terms): readonly string[] {
  const lines: string[] = [];
  const add = (count: number, text: string): void => {
    if (count > 0) lines.push(`${keys(count)} ${text}`);
  };
  if (first !== undefined) lines.push(`${keys(first.copied)} copied`);
  add(last.copied, 'copied again: the source has changed them meanwhile');
  lines.push(`${keys(last.equal + last.copied)} equal`);
  const { different, extra } = last;
  const changed = different.count - (first ?? last).different.count;
  const since = changed > 0 ? ` (${formatCount(changed)} of them since the copy)` : '';
  const what = copies ? 'different' : 'missing in Quorate or different';
  const replacing = copies && !replaces ? ', --replace copies them' : '';
  add(different.count, `${what}${since}${replacing}: ${namesOf(different)}`);
  for (const [kind, group] of last.refused)
    add(group.count, `not copied, ${kind}: ${namesOf(group)}`);
  const deleting = deletes ? 'deleted' : '--delete deletes them';
  add(extra.count, `only in Quorate, ${deleting}: ${namesOf(extra)}`);
  return lines;
}

function jsonOf({ first, last }: Result): object {
  const group = ({ count, examples }: Group): object => ({
    count,
    examples: examples.map(({ key, detail }) => ({
      ...textOrBase64('key', key),
      ...(detail === '' ? {} : { detail }),
    })),
  });
  return {
    copied: first?.copied ?? 0,
    copied_again: last.copied,
    equal: last.equal + last.copied,
    different: group(last.different),
    refused: Object.fromEntries([...last.refused].map(([kind, each]) => [kind, group(each)])),
    only_in_quorate: group(last.extra),
  };
}

/**
 * Formats the example keys of a sample with their details, followed by the number of remaining
 * keys.
 */
function namesOf({ count, examples }: Group): string {
  const names = examples.map(
    ({ key, detail }) => `${showBytes(key)}${detail === '' ? '' : ` (${detail})`}`,
  );
  const left = count - examples.length;
  return [...names, ...(left > 0 ? [`${formatCount(left)} more`] : [])].join(', ');
}

function keys(count: number): string {
  return countNoun(count, 'key');
}
