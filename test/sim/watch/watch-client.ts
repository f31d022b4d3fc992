/**
 * A simulated watcher that stalls, disconnects and resumes on other nodes. Its replies take no time,
 * because the client port adds nothing to a watch but framing.
 */
import { KeyEventKind } from '../../../proto/messages.js';
import { KvError, messageOf } from '../../../src/runtime/errors.js';
import type { Watch, WatchReply } from '../../../src/watch/watch-types.js';
import type { SimNode } from '../node/sim-node.js';
import type { SimRandom } from '../random.js';
import { Replay, type WatchedNames } from './replay.js';
import type { WatchWorld } from './watch-world.js';

/** A watch cannot start, with KV_MOVING, while a coordinator without a quorum holds locks in its range. */
const temporaryErrors = new Set(['KV_UNAVAILABLE', 'KV_OVERLOADED', 'KV_MOVING']);

export class WatchClient {
  readonly name: string;
  private readonly world: WatchWorld;
  private readonly random: SimRandom;
  private readonly keys: WatchedNames;
  private readonly replay: Replay;
  private readonly strict: boolean;
  private current: boolean;
  /** The probabilities, after a reply with events, of moving to another node and of stalling. */
  private readonly moveChance: number;
  private readonly stallChance: number;
  private node: SimNode | undefined;
  private disconnect: () => void = () => undefined;

  constructor(world: WatchWorld, number: number, keys: WatchedNames, random: SimRandom) {
    this.world = world;
    this.random = random;
    this.keys = keys;
    this.name = `watcher ${number} of ${keys.prefix ? 'prefix' : 'key'} '${keys.key}'`;
    this.replay = new Replay(world.log, keys);
    this.strict = random.chance(0.2);
    this.current = random.chance(0.5);
    this.moveChance = random.pick([0, 0.05, 1]) ?? 0;
    this.stallChance = random.pick([0, 0, 0.1]) ?? 0;
  }

  /** Describes what the watcher still lacks, if anything. */
  findMissing(): string | undefined {
    const missing = this.replay.findMissing();
    return missing && `${this.name} on node ${this.node?.id}: ${missing}`;
  }

  connectAfter(ms: number): void {
    this.world.sim.timeline.after(ms, () => {
      this.connect();
    });
  }

  private connect(): void {
    const node = this.world.pickNode(this.random, this.node);
    const { life, port } = node ?? {};
    if (life === undefined || port === undefined) {
      this.connectAfter(50);
      return;
    }
    this.node = node;
    const { replay, keys, strict } = this;
    const resumeToken = replay.token ?? replay.listingToken;
    if (resumeToken === undefined) replay.restart(this.current);
    const from = resumeToken === undefined ? { current: this.current } : { resumeToken };
    this.note(
      `opens on node ${node?.id} ${resumeToken ? 'with its token' : `with current=${this.current}`}`,
    );
    this.world.coverage.count(
      resumeToken ? 'watch resumed' : this.current ? 'watch with current' : 'watch from now',
    );
    let watch: Watch | undefined;
    let isOpen = true;
    let isStalled = false;
    const stopWatchingNode = life.onEnd(() => {
      this.reconnectAfter(20);
    });
    this.disconnect = () => {
      isOpen = false;
      stopWatchingNode();
      life.after(0, () => watch?.cancel());
    };
    const resume = (afterMs: number): void => {
      isStalled = true;
      life.after(afterMs, () => {
        isStalled = false;
        watch?.resume();
      });
    };
    const end = (error: unknown): void => {
      if (isOpen) this.onError(error);
    };
    const send = (reply: WatchReply): boolean => {
      if (isStalled && reply.events.some(({ kv }) => kv))
        this.fail('it gets events while it is stalled');
      return isOpen && this.onReply(reply, resume) && !isStalled;
    };
    try {
      watch = port.services.watches.open(
        { ...keys, key: Buffer.from(keys.key), strict, ...from },
        { send, end },
      );
    } catch (error) {
      end(error);
    }
  }

  private reconnectAfter(ms: number): void {
    this.disconnect();
    this.replay.dropFragments();
    this.connectAfter(ms);
  }

  /** Returns false if the watcher takes no further reply for now. */
  private onReply(reply: WatchReply, resume: (afterMs: number) => void): boolean {
    const { sim, coverage } = this.world;
    const { events, resumeToken } = reply;
    if (sim.trace.isRead)
      this.note(
        `gets ${events.map(({ kind, kv }) => `${kind}@${kv?.revision}`).join(' ')}${resumeToken ? ' and a token' : ''}`,
      );
    sim.trace.mix(events.length);
    if (events[0]?.kind === KeyEventKind.RESET) this.onGap('watch reset');
    else if (resumeToken === undefined && this.replay.token !== undefined)
      coverage.count('fragment');
    for (const { kind } of events)
      coverage.count(kind === KeyEventKind.EXPIRED ? 'expiry seen' : 'event');
    try {
      this.replay.take(reply);
    } catch (error) {
      this.fail(messageOf(error));
    }
    if (events.length === 0 || !sim.isStormy) return true;
    // A watcher that left after each fragment would never get past its entry.
    const chance = reply.listingToken ? 0.5 : resumeToken ? this.moveChance : this.moveChance / 10;
    if (this.random.chance(chance)) {
      this.reconnectAfter(this.random.tailed(0, this.moveChance < 1 ? 2000 : 20));
      return false;
    }
    if (!this.random.chance(this.stallChance)) return true;
    coverage.count('watcher stalled');
    resume(this.random.tailed(1, 6000));
    return false;
  }

  private onError(error: unknown): void {
    this.note(`ends: ${messageOf(error)}`);
    const code = error instanceof KvError ? error.code : '';
    if (code === 'KV_COMPACTED' && this.strict) {
      this.onGap('strict watch ended');
      this.replay.restart(true);
    } else if (temporaryErrors.has(code)) this.world.coverage.count('watch unavailable');
    else this.fail(`it ends with ${code}: ${messageOf(error)}`);
    this.reconnectAfter(50);
  }

  private onGap(what: 'watch reset' | 'strict watch ended'): void {
    this.current = true;
    this.world.coverage.count(what);
    if (this.strict && what === 'watch reset') this.fail('it is strict, but was reset');
    if (!this.world.mayReset(this.keys))
      this.fail('it has lost events, although the history has all');
  }

  private note(text: string): void {
    this.world.sim.trace.line(`${this.name} ${text}`);
  }

  private fail(problem: string): void {
    this.world.sim.fail(new Error(`${this.name} on node ${this.node?.id}: ${problem}`));
  }
}
