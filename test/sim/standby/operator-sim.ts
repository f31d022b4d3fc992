/**
 * Simulates an operator who runs agents and promotions one after the other, with ordinary slips: a wrong
 * location, a time in the wrong zone, a forgotten option, an interruption at any call. Clocks are wrong,
 * a copy of the location lags, the store replies wrongly now and then, and the source is flushed, put back and moved to a new location.
 *
 * Invariant: a promotion either fails and changes nothing, or leaves the state that it has printed, which
 * is the one that `backup cat` chooses. Only an interrupted or unhealthy one may stop on its way.
 */
import { isDeepStrictEqual } from 'node:util';
import { expect } from 'chai';
import type { StandbyTarget } from '../../../proto/messages.js';
import { BackupRepository } from '../../../src/backup/format/repository.js';
import { StandbyAgent } from '../../../src/backup/standby/agent.js';
import { isExact } from '../../../src/backup/standby/promotion-goal.js';
import { Promotion } from '../../../src/backup/standby/promotion.js';
import {
  describeState,
  findCompleteState,
  nameState,
} from '../../../src/backup/standby/targets.js';
import { servingClusterLevel, supportedClusterLevel } from '../../../src/config/level.js';
import { withChosenState } from '../../../src/cli/backup/choose-state.js';
import type { Clock } from '../../../src/runtime/clock.js';
import { Unhealthy, UsageError } from '../../../src/runtime/command-errors.js';
import { asError } from '../../../src/runtime/errors.js';
import { readContent, type Content } from '../../backup/points/point-model.js';
import { SimRandom } from '../random.js';
import { CommandProcess, LostCall, settle } from './command-process.js';
import {
  chooseClockErrorMs,
  chooseCommand,
  chooseLocation,
  formatCommand,
  listRemedies,
  type PromoteCommand,
} from './operator-commands.js';
import {
  computeContent,
  includesWrites,
  intervalMs,
  isOlder,
  SourceHistory,
  type LocationName,
  type Writes,
} from './source-history.js';
import { StandbyCluster, tags } from './standby-cluster.js';
import { WrongReplies } from './wrong-replies.js';

const events = 60;
/** The operator runs this many further commands once the cluster is promoted. */
const commandsAfterPromotion = 3;
/** A command with more calls counts as an endless loop. */
const callsMax = 500;
/** A refusal may lead to another one, as when both `--rewind` and `--force` are missing. */
const remediesMax = 5;

/** A run with many seeds must meet each of these situations. */
export const operatorSituations = [
  'followed advice',
  'interruption on the way',
  'interruption after the commit point',
  'agent held by a limit',
  'released limit',
  'went back',
  'planned promotion',
  'promotion without the location',
  'promotion at a backup without a point',
] as const;
export type OperatorSituation = (typeof operatorSituations)[number];

interface Outcome {
  readonly state?: StandbyTarget;
  readonly error?: Error;
  readonly hasChanged: boolean;
}

/** What `backup cat` prints. */
interface Dump {
  readonly name: string;
  readonly writes: Writes;
  readonly content: Content;
}

export class OperatorSimulation {
  readonly seen = new Set<OperatorSituation>();
  readonly cluster = new StandbyCluster();
  /** The events so far, for the message of a failure. */
  readonly trace: string[] = [];
  private readonly random: SimRandom;
  private readonly source: SourceHistory;
  private readonly wrongReplies: WrongReplies;
  /** True if the source takes points while a command waits. */
  private isSourceLive = true;
  /** The newest state that the standby has had since a command with `--rewind` last changed it. */
  private kept: Writes = [];
  /** The command that has passed the commit point. */
  private fixedBy: PromoteCommand | undefined;

  constructor(seed: number) {
    this.random = new SimRandom(seed);
    this.source = new SourceHistory(this.random.split());
    this.wrongReplies = new WrongReplies(this.random.split());
    if (seed % 3 === 0) this.setLevel(servingClusterLevel);
  }

  async run(): Promise<void> {
    try {
      await this.source.start();
      for (let event = 0; event < events && this.cluster.record.state !== 'promoted'; event++)
        await this.runEvent();
      await this.finishPromotion();
      for (let left = commandsAfterPromotion; left > 0; left--) {
        if (this.random.chance(0.5)) await this.changeSource();
        await this.promote(this.chooseCommand());
      }
    } catch (cause) {
      throw new Error(`${asError(cause).message}, after:\n${this.trace.join('\n')}`, { cause });
    }
  }

  private runEvent(): Promise<void> {
    return this.random.weighted([
      [() => this.changeSource(), 6],
      [() => this.runAgent(), 2.5],
      [() => this.tryPromotion(), this.trace.length > 8 ? 2.5 : 0.3],
    ])();
  }

  private async changeSource(): Promise<void> {
    const { source, random } = this;
    const changes: readonly (readonly [name: string, run: () => unknown, weight: number])[] = [
      ['point', () => source.writeKeys().takePoint(), 10],
      ['idle point', () => source.takePoint(), 1],
      ['writes', () => source.writeKeys(), 1],
      ['backup', () => source.writeKeys().takeBackup(), 2.5],
      ['backup without a point', () => source.writeKeys().takeBackupWithoutPoint(), 1.5],
      ['flush', () => source.flush().takePoint(), 1],
      ['log restart', () => source.restartLog().writeKeys().takePoint(), 0.7],
      ['put back', () => source.putBack().writeKeys().takeBackup(), 0.5],
      ['new location', () => source.moveLocation(), 0.7],
      ['damaged point', () => source.damagePoint(), 0.5],
      ['clock of backup run', () => (source.clockErrorMs = chooseClockErrorMs(random)), 2],
      ['pause', () => source.clock.jump(random.integer(1, 180) * 60_000), 1],
      ['source stops or starts', () => (this.isSourceLive = !this.isSourceLive), 1.5],
    ];
    const [name, run] = random.weighted(changes.map((change) => [change, change[2]]));
    await run();
    this.trace.push(`${name}: newest point ${source.newestPoint}, ${source.writes.length} writes`);
  }

  // ---- processes

  private createProcess(location: LocationName, clockErrorMs: number): CommandProcess {
    const { clock, locations } = this.source;
    const ownClock: Clock = {
      monotonicMs: () => clock.monotonicMs(),
      wallMs: () => clock.wallMs() + clockErrorMs,
      every: (everyMs, tick) => clock.every(everyMs, tick),
      atEndOfTick: (run) => clock.atEndOfTick(run),
      // Every pause of a command lasts a whole interval, which saves most of its polls.
      after: (_, fire) => {
        void this.passInterval().then(fire);
        return () => undefined;
      },
    };
    this.wrongReplies.order(locations[location]);
    const repository = new BackupRepository(locations[location], () => undefined, ownClock);
    return new CommandProcess(this.cluster.client, repository);
  }

  private async passInterval(): Promise<void> {
    if (this.isSourceLive) await this.wrongReplies.pause(() => this.source.takePoint());
    else this.source.clock.jump(intervalMs);
  }

  /** Runs a command to its end, and returns its error. It is killed before or after the call with the number `killAt`. */
  private async runProcess(
    process: CommandProcess,
    run: () => Promise<unknown>,
    killAt: number,
  ): Promise<Error | undefined> {
    let error: Error | undefined;
    process.start(() => run().catch((cause: unknown) => (error = asError(cause))));
    for (let calls = 0; ; calls++) {
      await settle([process]);
      const call = this.random.pick(process.listCalls());
      if (call === undefined) break;
      if (calls === callsMax) expect.fail('the command does not end');
      const isKilled = calls === killAt;
      const deliverReply = isKilled && this.random.chance(0.5) ? undefined : await call.execute();
      if (isKilled) process.kill();
      else deliverReply?.();
    }
    this.wrongReplies.cancel();
    return error;
  }

  // ---- agents

  /** Runs some rounds of `standby follow`. */
  private async runAgent(): Promise<void> {
    const { random, cluster, source } = this;
    const location = chooseLocation(random);
    const delayMs = random.pick([undefined, undefined, 0, 0, 0, 3 * intervalMs]);
    const clockErrorMs = chooseClockErrorMs(random);
    const resumes = cluster.record.limit !== undefined && random.chance(0.4);
    const process = this.createProcess(location, clockErrorMs);
    const agent = new StandbyAgent({ ...process, signal: new AbortController().signal, delayMs });
    const before = cluster.record;
    const follow = async (): Promise<void> => {
      await process.source.requireSameCluster();
      if (resumes)
        await process.client.updateStandby({ targetId: before.target?.id ?? 0, newLimit: '' });
      while ((await agent.runRound()).pauseMs === 0) this.noteApplied();
    };
    const error = await this.runProcess(
      process,
      follow,
      random.chance(0.25) ? random.integer(0, 25) : Infinity,
    );
    const { target, limit } = cluster.record;
    this.trace.push(
      `follow ${location}, delay ${delayMs ?? 'omitted'}${resumes ? ', --resume' : ''}: ${this.describeStandby()} ${error?.message ?? process.lines.filter((line) => line.startsWith('warning')).join('; ')}`,
    );
    if (error !== undefined && !isExpected(error)) throw error;
    if (before.limit !== undefined)
      this.seen.add(limit === undefined ? 'released limit' : 'agent held by a limit');
    if (limit !== undefined || before.state !== 'following')
      expect(target, 'a held target').to.deep.equal(before.target);
    if (delayMs === undefined)
      expect(cluster.record.delayMs, 'the stored delay').to.equal(before.delayMs);
    const [from, to] = [before, cluster.record].map(findCompleteState);
    if (from !== undefined && to !== undefined)
      expect(
        isOlder(source.findWrites(to), source.findWrites(from)),
        'a loss by an agent',
      ).to.equal(false);
    const heldMs = delayMs ?? before.delayMs;
    if (heldMs > 0 && target !== undefined && target.id !== before.target?.id)
      expect(target.takenMs, 'the time of a delayed target').to.be.at.most(
        source.clock.wallMs() + clockErrorMs - heldMs,
      );
    await this.checkContent();
  }

  // ---- promotions

  private chooseCommand(): PromoteCommand {
    return chooseCommand(this.random, this.source, this.cluster.record.applied?.point ?? 0);
  }

  /** Most commands are dry runs or are interrupted, because the first one that succeeds ends the simulation. */
  private async tryPromotion(): Promise<void> {
    const { random } = this;
    const first = { ...this.chooseCommand(), dryRun: random.chance(0.6) };
    const chooseKill = (): number =>
      random.chance(0.92) ? random.integer(0, random.pick([8, 30, 60]) ?? 0) : Infinity;
    let [command, outcome]: [PromoteCommand, Outcome] = [
      first,
      await this.promote(first, first.dryRun ? Infinity : chooseKill()),
    ];
    if (outcome.error !== undefined && !(outcome.error instanceof LostCall))
      [command, outcome] = await this.followAdvice({ ...command, dryRun: true }, outcome);
    if (
      command.dryRun === true &&
      outcome.state !== undefined &&
      random.chance(command.rewind === true ? 0.8 : 0.3)
    ) {
      command = { ...command, dryRun: false };
      outcome = await this.promote(command, chooseKill());
      this.rejectRefusal(command, outcome, 'a command that has passed its dry run');
    }
    if (outcome.error instanceof LostCall && outcome.hasChanged && random.chance(0.25))
      this.rejectRefusal(command, await this.promote(command), 'a repeated command');
  }

  /** A command that has passed its checks can still meet a damaged file, or a source that has gone on. */
  private rejectRefusal(command: PromoteCommand, { error }: Outcome, subject: string): void {
    const mayWait = command.force !== true && this.isSourceLive;
    if (error instanceof UsageError && !mayWait) expect.fail(`${subject} is refused`);
  }

  /** Follows the advice of each refusal, which must lead to success. Returns the last command with its outcome. */
  private async followAdvice(
    first: PromoteCommand,
    refused: Outcome,
  ): Promise<[PromoteCommand, Outcome]> {
    let [command, outcome] = [first, refused];
    for (let followed = 0; outcome.error !== undefined; followed++) {
      const { message } = outcome.error;
      // The level is checked first, so the same command may then be refused for a reason of its own.
      if (message.includes('run quorate cluster upgrade')) {
        expect(this.cluster.topology.level, 'the level').to.be.below(supportedClusterLevel);
        this.setLevel(supportedClusterLevel);
        return this.followAdvice(command, await this.promote(command));
      }
      const remedy = this.random.pick(listRemedies(command, message));
      if (remedy === undefined && followed === 0) break;
      if (remedy === undefined || followed === remediesMax) expect.fail('the advice does not work');
      const { target, applied = target } = this.cluster.record;
      const own = remedy.point === applied?.point ? applied : target;
      if (own !== undefined) this.source.locations.advised = this.source.findState(own).location;
      // An operator who asks for a planned promotion on advice knows that the source runs.
      if (remedy.planned === true && command.planned !== true) break;
      this.seen.add('followed advice');
      [command, outcome] = [remedy, await this.promote(remedy)];
      if (
        outcome.state !== undefined &&
        remedy.point !== undefined &&
        message.includes(`point ${remedy.point}, taken at`)
      )
        expect(message, 'the advice').to.include(describeState(outcome.state));
    }
    return [command, outcome];
  }

  /** Whatever has happened before, a forced promotion from a sound location must lead to success. */
  private async finishPromotion(): Promise<void> {
    if (this.cluster.record.state === 'promoted') return;
    await this.source.writeKeys().takeBackup();
    const command = { location: 'current', force: true, clockErrorMs: 0 } as const;
    await this.followAdvice(command, await this.promote(command));
    expect(this.cluster.record.state, 'the state after the last promotion').to.equal('promoted');
  }

  /** Runs one `standby promote`, and checks the invariants. */
  private async promote(command: PromoteCommand, killAt = Infinity): Promise<Outcome> {
    const { cluster, source } = this;
    const before = { record: cluster.record, content: await cluster.readContent() };
    const [acknowledged, kept] = [source.writes, this.kept];
    let dump = command.planned === true ? undefined : await this.dump(command);
    const process = this.createProcess(command.location ?? 'empty', command.clockErrorMs);
    const { client, notify, lines } = process;
    let state: StandbyTarget | undefined;
    const options = {
      client,
      notify,
      request: command,
      source: command.location && process.source,
      primary: command.planned === true ? source.createPrimary() : undefined,
      configure: () => Promise.resolve(),
    };
    const error = await this.runProcess(
      process,
      async () => ({ state } = await new Promotion(options).run()),
      killAt,
    );
    const hasChanged = !isDeepStrictEqual(before, {
      record: cluster.record,
      content: await cluster.readContent(),
    });
    this.trace.push(
      `${formatCommand(command)}: ${[...lines, error instanceof LostCall ? 'killed' : (error?.message ?? 'done')].join('; ')}\n  ${this.describeStandby()}`,
    );
    if (error !== undefined && !isExpected(error)) throw error;
    if (error instanceof UsageError || command.dryRun === true)
      expect(hasChanged, 'a change by a refusal or a dry run').to.equal(false);
    const isFirst = before.record.state === 'following';
    if (isFirst && cluster.record.state !== 'following') this.fixedBy = command;
    if (hasChanged && command.rewind === true) this.kept = [];
    await this.checkContent();

    const printed = /^using (the applied )?(point \d+|backup [\w-]+)/m.exec(lines.join('\n'));
    if (hasChanged && isFirst) expect(printed, 'the printed choice').not.to.equal(null);
    if (state === undefined) {
      if (hasChanged && isFirst && dump !== undefined) this.checkWay(before.record.target, dump);
      if (hasChanged && error instanceof LostCall)
        this.seen.add(
          this.fixedBy === undefined
            ? 'interruption on the way'
            : 'interruption after the commit point',
        );
      return { hasChanged, ...(error && { error }) };
    }

    const writes = source.findWrites(state);
    if (isFirst) expect(printed?.[2], 'the printed state').to.equal(nameState(state));
    if (isFirst && command.rewind !== true)
      expect(isOlder(writes, kept), 'a loss without --rewind').to.equal(false);
    if (command.planned === true) {
      this.checkPlanned(command, isFirst, includesWrites(writes, acknowledged));
      if (isFirst) dump = await this.dump({ ...command, point: state.point });
    }
    const isAppliedAsked =
      command.point === before.record.applied?.point && state.id === before.record.applied?.id;
    if (dump !== undefined && !isAppliedAsked) this.checkChoice(command, isFirst, state, dump);
    if (command.dryRun === true) return { state, hasChanged };
    expect([cluster.record.state, cluster.servingSlots]).to.deep.equal(['promoted', tags.length]);
    expect(await cluster.readContent(), 'the promoted data').to.deep.equal(computeContent(writes));
    if (isOlder(writes, kept)) this.seen.add('went back');
    if (command.planned === true) this.seen.add('planned promotion');
    if (command.location === undefined) this.seen.add('promotion without the location');
    if (state.point === 0) this.seen.add('promotion at a backup without a point');
    return { state, hasChanged };
  }

  /** Runs `backup cat` with the options of a command. It can fail where a standby, which needs fewer files, succeeds. */
  private async dump({ location, at, point }: PromoteCommand): Promise<Dump | undefined> {
    if (location === undefined) return undefined;
    const { locations, clock } = this.source;
    const repository = new BackupRepository(locations[location], () => undefined, clock);
    return withChosenState(
      repository,
      { at: at?.text, point: point?.toString() },
      async (chosen) => {
        const { id: backup, point: own } = chosen.manifest;
        return {
          name: own === undefined ? `backup ${backup}` : `point ${own.number}`,
          writes: this.source.findWrites({ hash: own?.sha256 ?? '', backup }),
          content: await readContent(chosen),
        };
      },
    ).catch((error: unknown) => {
      if (isExpected(error)) return undefined;
      throw error;
    });
  }

  // ---- checks

  private checkChoice(
    command: PromoteCommand,
    isFirst: boolean,
    state: StandbyTarget,
    dump: Dump,
  ): void {
    const writes = this.source.findWrites(state);
    if (isFirst || isExact(command)) {
      expect(nameState(state), 'the choice, compared with backup cat').to.equal(dump.name);
      expect(computeContent(writes), 'the data, compared with backup cat').to.deep.equal(
        dump.content,
      );
      return;
    }
    // A forced promotion of the newest state can be repeated although the source has gone on.
    const first = this.fixedBy ?? command;
    if (command.force === true && !isExact(first)) return;
    expect(isOlder(writes, dump.writes), 'success at an older state than the newest').to.equal(
      false,
    );
  }

  private checkPlanned(command: PromoteCommand, isFirst: boolean, hasAllWrites: boolean): void {
    const first = this.fixedBy ?? command;
    if (!isFirst && first.planned === true) return;
    expect(hasAllWrites, 'a planned promotion has all acknowledged writes').to.equal(true);
  }

  /** A command that has stopped on its way must not have passed its goal. */
  private checkWay(before: StandbyTarget | undefined, goal: Dump): void {
    const { target } = this.cluster.record;
    if (target === undefined || target.id === before?.id) return;
    expect(
      isOlder(goal.writes, this.source.findWrites(target)),
      'a target beyond the goal',
    ).to.equal(false);
  }

  private async checkContent(): Promise<void> {
    const { cluster, source } = this;
    const state = findCompleteState(cluster.record);
    if (cluster.record.state === 'following')
      expect(cluster.servingSlots, 'slots that serve').to.equal(0);
    if (state === undefined) return;
    expect(await cluster.readContent(), `the data at ${nameState(state)}`).to.deep.equal(
      computeContent(source.findWrites(state)),
    );
    this.noteApplied();
  }

  private noteApplied(): void {
    const state = findCompleteState(this.cluster.record);
    const writes = state === undefined ? [] : this.source.findWrites(state);
    if (!isOlder(writes, this.kept)) this.kept = writes;
  }

  private describeStandby(): string {
    const { state, target, applied, limit } = this.cluster.record;
    const describe = (each?: StandbyTarget): string =>
      each === undefined ? 'none' : `${each.point} (${this.source.findWrites(each).length} writes)`;
    return `[${state}, level ${this.cluster.topology.level}, applied ${describe(applied)}, target ${describe(target)}${limit === undefined ? '' : ', limit'}]`;
  }

  private setLevel(level: number): void {
    this.cluster.topology = { ...this.cluster.topology, level };
  }
}

function isExpected(error: unknown): boolean {
  return [LostCall, Unhealthy, UsageError].some((kind) => error instanceof kind);
}
