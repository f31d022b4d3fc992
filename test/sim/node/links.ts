/**
 * The simulated network links between machines (nodes and clients). Each direction fails
 * independently.
 */
import { SimulatedWire } from '../../transport/simulated-wire.js';
import type { SimRandom } from '../random.js';
import type { Timeline } from '../timeline.js';
import type { LinkPlan } from './plan.js';

/** The fault-free network that is used after healing. */
const healedPlan: LinkPlan = { delayMinMs: 0.3, delayMaxMs: 2, loss: 0, longHold: 0 };

/** The interval between delivery attempts over a cut link. */
export const retransmitMs = 150;

interface Link {
  cuts: number;
  slowness: number;
}

export class Links {
  readonly wire: SimulatedWire;
  /** The machines whose names are stale, with the machine to which each name leads. */
  readonly staleNames = new Map<number, number>();
  private readonly links = new Map<string, Link>();
  private readonly timeline: Timeline;
  private readonly random: SimRandom;
  private readonly count: (
    what: 'frame lost' | 'held back for long' | 'peer connection reset',
  ) => void;
  private plan: LinkPlan;

  constructor(parts: {
    readonly timeline: Timeline;
    readonly plan: LinkPlan;
    readonly random: SimRandom;
    readonly count: Links['count'];
  }) {
    this.timeline = parts.timeline;
    this.plan = parts.plan;
    this.random = parts.random;
    this.wire = new SimulatedWire(parts.random.split());
    this.count = parts.count;
  }

  cut(from: number, to: number): void {
    this.link(from, to).cuts++;
  }

  mend(from: number, to: number): void {
    const link = this.link(from, to);
    link.cuts = Math.max(0, link.cuts - 1);
  }

  slow(from: number, to: number, times: number): void {
    this.link(from, to).slowness = times;
  }

  isCut(from: number, to: number): boolean {
    return this.link(from, to).cuts > 0;
  }

  heal(): void {
    this.links.clear();
    this.staleNames.clear();
    this.plan = healedPlan;
  }

  /**
   * Calls `arrive` after the link's delay, unless the message is lost or the link is cut meanwhile.
   */
  carry(from: number, to: number, arrive: () => void): void {
    if (this.isCut(from, to)) return;
    if (this.random.chance(this.plan.loss)) {
      this.count('frame lost');
      return;
    }
    this.timeline.after(this.delayMs(from, to), () => {
      if (!this.isCut(from, to)) arrive();
    });
  }

  /** Delivers reliably, like TCP: the message is retransmitted until the link is restored. */
  carrySurely(from: number, to: number, arrive: () => void): void {
    const attempt = (): void => {
      if (this.isCut(from, to)) this.timeline.after(retransmitMs, attempt);
      else arrive();
    };
    this.timeline.after(this.delayMs(from, to), attempt);
  }

  /** Delivers a chunk of a snapshot, which is slower than other messages if the plan says so. */
  carryChunk(from: number, to: number, arrive: () => void): void {
    const { chunkDelayMsMax } = this.plan;
    const carry = (): void => this.carrySurely(from, to, arrive);
    if (chunkDelayMsMax === undefined) carry();
    else this.timeline.after(this.random.between(0, chunkDelayMsMax), carry);
  }

  /** Decides whether a connection is reset after a frame. This never happens after healing. */
  resetsConnection(): boolean {
    const isReset = this.plan !== healedPlan && this.random.chance(this.plan.reset ?? 0.04);
    if (isReset) this.count('peer connection reset');
    return isReset;
  }

  /** Decides whether a connection that was reset stays down long enough to lose Raft messages. */
  reconnectsSlowly(): boolean {
    return this.plan !== healedPlan && this.random.chance(0.1);
  }

  delayMs(from: number, to: number): number {
    const { delayMinMs, delayMaxMs, longHold } = this.plan;
    if (this.random.chance(longHold)) {
      this.count('held back for long');
      return this.random.between(200, 4000);
    }
    return this.random.tailed(delayMinMs, delayMaxMs) * this.link(from, to).slowness;
  }

  private link(from: number, to: number): Link {
    const key = `${from}>${to}`;
    const known = this.links.get(key);
    if (known !== undefined) return known;
    const link: Link = { cuts: 0, slowness: 1 };
    this.links.set(key, link);
    return link;
  }
}
