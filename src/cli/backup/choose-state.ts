/** Opens the backup or the restore point that `restore`, `cat`, `verify` and `redis export` read. */
import type { BackupRepository } from '../../backup/format/repository.js';
import {
  chooseState,
  explainDamage,
  reportChoice,
  type StateRequest as ParsedRequest,
} from '../../backup/points/choose-state.js';
import { describeKeyDrop } from '../../backup/points/key-drop.js';
import {
  materializePoint,
  parsePointName,
  type ReadableState,
} from '../../backup/points/materialize.js';
import { withScratch } from '../../backup/points/scratch.js';
import { parseInteger } from '../options.js';
import { parseTime } from './parse-time.js';

export interface StateFlags {
  /** A time with its zone. */
  readonly at?: string | undefined;
  /** The number of a restore point. */
  readonly point?: string | undefined;
}

/** A request without `name`, `at` and `point` asks for the newest restorable state. */
export interface StateRequest extends StateFlags {
  /** The name of a backup. */
  readonly name?: string | undefined;
  /** If true, a point is opened although its records contradict the checksums that the cluster had. */
  readonly skipsChecksums?: boolean;
  /** Returns the manifest id from which the target cluster was created, if any. It is called if no option selects a state. */
  readonly findBegunRestore?: () => Promise<string | undefined>;
}

export interface ChosenState extends ReadableState {
  /** The number of the point, if one was chosen. */
  readonly point?: number;
  /** With `at`, the state lacks the writes of this many milliseconds before that time. */
  readonly gapMs?: number;
}

export function parseStateFlags({ at, point }: StateFlags): ParsedRequest {
  return {
    at: at === undefined ? undefined : { ms: parseTime(at), text: at },
    point:
      point === undefined ? undefined : parseInteger('--point', point, 1, Number.MAX_SAFE_INTEGER),
  };
}

/** Calls `use` with the requested state, which can be read until that call ends. */
export async function withChosenState<T>(
  repository: BackupRepository,
  request: StateRequest,
  use: (state: ChosenState) => Promise<T>,
): Promise<T> {
  const parsed = await parseRequest(repository, request);
  const choice = await chooseState(repository, parsed);
  const gap = reportChoice(repository, choice, parsed.at);
  const drop = await describeKeyDrop(repository.store, choice);
  if (drop !== undefined) repository.warn(drop);
  if (choice.kind === 'backup') return use({ repository, manifest: choice.manifest, ...gap });
  const { number, base } = choice.point;
  const backup = await repository.readListedManifest(base.name);
  return withScratch(async (scratch) => {
    const options = { skipsChecksums: request.skipsChecksums === true };
    const state = await materializePoint(repository, backup, number, scratch, options).catch(
      explainDamage,
    );
    return use({ ...state, point: number, ...gap });
  });
}

/** A repeated restore continues with the state that it began with, although newer ones exist. */
async function parseRequest(
  { warn }: BackupRepository,
  { name, findBegunRestore, ...flags }: StateRequest,
): Promise<ParsedRequest> {
  const begun =
    (name ?? flags.at ?? flags.point) === undefined ? await findBegunRestore?.() : undefined;
  if (begun === undefined) return { name, ...parseStateFlags(flags) };
  warn(`the cluster was created from ${begun}, so that restore continues`);
  const point = parsePointName(begun);
  return point === undefined ? { name: begun } : { point };
}
