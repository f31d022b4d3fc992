/** The `standby promote` commands of the simulated operator, who makes slips and follows the advice of refusals. */
import type { PromotionRequest } from '../../../src/backup/standby/promotion-goal.js';
import type { SimRandom } from '../random.js';
import type { LocationName, SourceHistory } from './source-history.js';

const hourMs = 3_600_000;

export interface PromoteCommand extends PromotionRequest {
  readonly location: LocationName | undefined;
  /** The clock of the command's machine is ahead by this much. */
  readonly clockErrorMs: number;
}

export function chooseClockErrorMs(random: SimRandom): number {
  return random.chance(0.8) ? 0 : (random.pick([-2 * hourMs, -30_000, 30_000, 2 * hourMs]) ?? 0);
}

export function chooseLocation(random: SimRandom): LocationName {
  return random.weighted<LocationName>([
    ['current', 14],
    ['lagging', 3],
    ['former', 3],
    ['foreign', 0.5],
    ['empty', 0.5],
  ]);
}

/** Returns a command whose options the parser of the command line accepts. */
export function chooseCommand(
  random: SimRandom,
  source: SourceHistory,
  appliedPoint: number,
): PromoteCommand {
  const chooseTime = (): PromotionRequest => {
    const zoneErrorMs = random.chance(0.7) ? 0 : (random.pick([-2 * hourMs, 2 * hourMs]) ?? 0);
    const ms = (random.pick(source.cutTimesMs.slice(-8)) ?? 0) + 50 + zoneErrorMs;
    return { at: { ms, text: new Date(ms).toISOString() } };
  };
  const rewind = random.chance(0.6);
  const force = random.chance(0.7);
  const request = random.weighted<PromotionRequest>([
    [{ force }, 3],
    [{ planned: true }, 1.5],
    [{ force, rewind, ...chooseTime() }, 4],
    [{ force, rewind, point: random.integer(1, source.newestPoint + 1) }, 3],
    [{ force, rewind, point: Math.max(1, appliedPoint) }, 1],
  ]);
  return {
    ...request,
    dataOnly: random.chance(0.1),
    location: random.chance(0.1) ? undefined : chooseLocation(random),
    clockErrorMs: chooseClockErrorMs(random),
  };
}

const noChoice = { at: undefined, point: undefined, planned: false } as const;

/** Returns the commands that a refusal proposes in place of `command`. */
export function listRemedies(command: PromoteCommand, refusal: string): readonly PromoteCommand[] {
  const newest = { ...command, ...noChoice, rewind: false };
  const atApplied = { ...newest, location: undefined, force: true };
  const atPoint = (number = ''): PromoteCommand => ({
    ...command,
    ...noChoice,
    point: Number(number),
  });
  const remedies: readonly (readonly [RegExp, (number?: string) => PromoteCommand])[] = [
    [/(?:use|finish it with|, and) --point (\d+)\b(?! and no)/, atPoint],
    [/--point (\d+) and no --rewind/, (number) => ({ ...atPoint(number), rewind: false })],
    [/has this state, with neither/, () => ({ ...newest, location: 'advised' })],
    [
      /has this state, with --point (\d+)/,
      (number) => ({ ...atPoint(number), location: 'advised' }),
    ],
    [
      /add --rewind with --point (\d+) and --force, without/,
      (number) => ({ ...atApplied, point: Number(number), rewind: true }),
    ],
    [/add --rewind with --point (\d+)$/, (number) => ({ ...atPoint(number), rewind: true })],
    [/use neither --at nor --point/, () => newest],
    [
      /--force without the location|omit it and use --force|use --force and no other point/,
      () => atApplied,
    ],
    [/--force to accept/, () => ({ ...command, force: true })],
    [/use --planned/, () => ({ ...newest, planned: true, force: false })],
    [/name a location that has them/, () => ({ ...command, location: 'advised' })],
    [/add --data-only/, () => ({ ...command, dataOnly: true })],
    [
      /needs a location that has its points, and no --data-only/,
      () => ({ ...command, location: 'advised', dataOnly: false }),
    ],
  ];
  const found = remedies.flatMap(([pattern, build]) => {
    const match = pattern.exec(refusal);
    return match === null ? [] : [build(match[1])];
  });
  if (refusal.includes('add --rewind with --at') && command.at !== undefined)
    found.push({ ...command, rewind: true });
  return found;
}

export function formatCommand({
  location,
  at,
  point,
  clockErrorMs,
  ...flags
}: PromoteCommand): string {
  const words = Object.entries(flags).flatMap(([name, isSet]) => (isSet ? [`--${name}`] : []));
  if (at !== undefined) words.push(`--at ${at.text}`);
  if (point !== undefined) words.push(`--point ${point}`);
  if (clockErrorMs !== 0) words.push(`(clock ${clockErrorMs} ms ahead)`);
  return ['promote', location ?? '(no location)', ...words].join(' ');
}
