/**
 * Plays a node that forwards pipelines of increments, which a leader may commit in one phase. Each
 * pipeline is a transfer between the bank's accounts, so the tellers check that it is atomic. It
 * also increments a counter, which shows that it counts exactly when its receipt says so.
 *
 * Like a real node, it reuses a session only if no attempt of its pipelines can still arrive.
 */
import { bufferedReceiptsMax } from '../../../src/shard/apply/fixed-limits.js';
import { isOnePhase } from '../../../src/shard/apply/commands/write-slot.js';
import { ShardMachine } from '../../../src/shard/apply/shard-machine.js';
import { rpc } from '../../../src/wire/rpc.js';
import { KvError } from '../../../src/runtime/errors.js';
import { ClientCalls } from '../node/clients/client-calls.js';
import { addressOf, type SimNode } from '../node/sim-node.js';
import type { SimRandom } from '../random.js';
import { isOutcomeUnknown, toText } from './txn-calls.js';
import type { TxnWorld } from './txn-world.js';

const timeoutMs = 500;
const attemptsMax = 10;
/** This many jobs fill a receipt buffer at once. The simulator allows a node 500 waiting calls. */
const fillingJobs = 128;

interface Pipeline {
  readonly lines: readonly string[];
  readonly session: number;
  readonly sequence: number;
  readonly prefersOnePhase: boolean;
  readonly firstKeyPosition: number;
}

export function countForwardedCommits({ coverage }: TxnWorld, node: SimNode): void {
  node.port?.components.shards.onShardOpened(({ shard }) => {
    const write = shard.write.bind(shard);
    shard.write = (writes, call, done) =>
      write(writes, call, (error, applied) => {
        const outcome = applied?.results[0]?.kind === 'transaction' ? 'applied' : 'rejected';
        if (applied !== undefined && writes.some(({ operation }) => isOnePhase(operation)))
          coverage.count(`forwarded one-phase commit ${outcome}`);
        done(error, applied);
      });
  });
}

export class PipelineForwarder {
  private readonly world: TxnWorld;
  private readonly random: SimRandom;
  private readonly calls: ClientCalls;
  private readonly counts = new Map<string, number>();
  private address = addressOf(1);
  private sequence = 0;
  private session = 0;
  /** After an unknown outcome, the pipelines go on with new counters. */
  private generation = 0;
  /** Some runs fill a receipt buffer, once the cluster level allows its use. */
  private mustFillBuffer: boolean;

  constructor(world: TxnWorld, place: number, random: SimRandom) {
    this.world = world;
    this.random = random;
    this.calls = new ClientCalls(world.sim, place, random.split());
    this.mustFillBuffer = world.sim.plan.seed % 4 === 3;
  }

  async transfer(): Promise<void> {
    const { random, counts } = this;
    const { sim, coverage } = this.world;
    const from = random.pick(sim.plan.tags);
    const buffered = this.countBufferedReceipts();
    if (buffered > 0) coverage.count('receipt buffered');
    if (buffered > 0 && this.mustFillBuffer) await this.fillBuffer(from);
    const to = random.chance(0.5) ? from : random.pick(sim.plan.tags);
    const counter = `{${from}}pipelines${this.generation}`;
    const lines = [
      `INCR ${counter}`,
      `DECR {${from}}account`,
      `INCR {${to}}deposit`,
      `INCR ${counter}`,
    ];
    const pipeline = {
      lines,
      session: this.session,
      sequence: ++this.sequence,
      firstKeyPosition: random.integer(1, 3),
      prefersOnePhase: random.chance(0.7),
    };
    const sending = this.send(pipeline, false);
    // The inquiry of an impatient sender races with the pipeline.
    let replies = random.chance(0.6) ? await sending : undefined;
    if (replies === undefined) {
      await this.calls.pause(random.tailed(1, 200));
      replies = await this.send(pipeline, true);
      if (replies?.length === 0) coverage.count('pipeline stopped by an inquiry');
      else if (replies !== undefined) coverage.count('pipeline answered by its receipt');
    }
    const others = [await sending];
    if (random.chance(0.2)) others.push(await this.send(pipeline, false));
    if (others.includes(undefined) || random.chance(0.2)) this.session++;
    if (replies === undefined) {
      this.generation++;
      return;
    }
    for (const other of others)
      if (other !== undefined && other.join() !== replies.join())
        throw new Error(`a pipeline gave both [${replies.join()}] and [${other.join()}]`);
    if (replies.length === 0) return;
    const count = counts.get(counter) ?? 0;
    if (replies[0] !== `:${count + 1}` || replies[3] !== `:${count + 2}`)
      throw new Error(`${counter} was ${count}, but a pipeline gave ${replies.join()}`);
    counts.set(counter, count + 2);
  }

  /** Returns the size of the fullest receipt buffer. */
  private countBufferedReceipts(): number {
    const shards = this.world.sim.nodes.flatMap(({ port }) => [
      ...(port?.components.shards.all() ?? []),
    ]);
    return Math.max(
      0,
      ...shards.map(({ machine }) =>
        machine instanceof ShardMachine ? [...machine.receiptBuffer.list()].length : 0,
      ),
    );
  }

  /** Sends more jobs than a buffer has room for, each in a session of its own. */
  private async fillBuffer(tag: string | undefined): Promise<void> {
    this.mustFillBuffer = false;
    const job = {
      lines: [`HDEL {${tag}}absent f`],
      sequence: 1,
      firstKeyPosition: 1,
      prefersOnePhase: false,
    };
    const send = (): Promise<unknown> => this.send({ ...job, session: ++this.session }, false);
    // The first job finds the leader for the others.
    await send();
    for (let sent = 0; sent < bufferedReceiptsMax + fillingJobs; sent += fillingJobs) {
      const replies = await Promise.all(Array.from({ length: fillingJobs }, send));
      // Jobs without a reply may still wait on a node, and more of them would pile up there.
      if (replies.includes(undefined)) break;
    }
    this.session++;
    if (this.countBufferedReceipts() === bufferedReceiptsMax)
      this.world.coverage.count('receipt buffer full');
  }

  /** Looks for the leader, and returns its replies. Returns undefined if faults have prevented that. */
  private async send(
    { lines, session, ...ticket }: Pipeline,
    isInquiry: boolean,
  ): Promise<readonly string[] | undefined> {
    const id = Buffer.alloc(16, 0xfd);
    id.writeUInt32BE(session);
    const request = rpc.command.request.encode({
      commands: lines.map((line) => ({ words: line.split(' ').map((word) => Buffer.from(word)) })),
      plainPort: { allowsAnyKeys: true },
      session: { ...ticket, id, isInquiry },
    });
    for (let attempt = 0; attempt < attemptsMax; attempt++) {
      try {
        const reply = await this.calls.attempt(
          this.address,
          rpc.command.path,
          request,
          timeoutMs,
          true,
        );
        const { replies = [] } = rpc.command.reply.decode(Buffer.from(reply));
        return replies.map((each) => toText(each).trim());
      } catch (error) {
        const hint = error instanceof KvError ? error.fields.leaderAddress : undefined;
        this.address = hint || addressOf(this.random.integer(1, this.world.sim.plan.nodes));
        if (isOutcomeUnknown(error) && !isInquiry) return undefined;
        await this.calls.pause(5 * attempt);
      }
    }
    return undefined;
  }
}
