/**
 * Session tokens provide read-your-writes and monotonic reads. For each slot that a session
 * has used, the token holds the epoch, the revision and, after an expiry, the log time. kv.proto
 * defines the encoding, and `docs/concepts/guarantees.md` the guarantees.
 */
import { createCodec } from '../../proto/definitions.js';
import type {
  ReplyHeader,
  RequestHeader,
  SessionTokenMessage,
  SlotPositionMessage,
} from '../../proto/messages.js';
import { invalid, KvError, messageOf, notAppliedError, type Outcome } from '../runtime/errors.js';
import { slotCount, type Slot } from '../slots/slot.js';

const codec = createCodec<SessionTokenMessage>('quorate.v1.SessionToken');

/**
 * Accumulates the state that a session has observed. Pass it to operations as `sessionToken`, and
 * reads at level AT_LEAST never return older state. Its text form can be passed to other processes.
 */
export class SessionToken {
  /** The cluster that the token belongs to. Empty until the first reply. */
  private clusterId = '';
  /** The newest version that the session has observed of each slot, by slot number. */
  private readonly positions = new Map<number, SlotPositionMessage>();
  /** The slots in `positions` that are pins: dedicated slots for one key or prefix. */
  private readonly pins = new Set<number>();

  /**
   * Parses the result of `toString`. An empty string gives a new, empty token. Throws KV_INVALID
   * for malformed text.
   */
  static parse(text: string): SessionToken {
    const token = new SessionToken();
    let message: SessionTokenMessage;
    try {
      if (!/^[\w-]*$/.test(text)) throw new RangeError('it has characters that are not base64url');
      message = codec.decode(Buffer.from(text, 'base64url'));
    } catch (error) {
      const reason = messageOf(error);
      throw invalid(`not a session token (${reason}): pass the text of an earlier token`);
    }
    token.mergeMessage(message);
    return token;
  }

  /** Returns the token as a base64url-encoded SessionToken message. */
  toString(): string {
    return this.encode([...this.positions.values()]).toString('base64url');
  }

  /**
   * Adds everything that another session has observed. Throws KV_TOKEN_MISMATCH if the other token
   * is from a different cluster.
   */
  merge(other: SessionToken): void {
    this.mergeMessage({ clusterId: other.clusterId, positions: [...other.positions.values()] });
  }

  /**
   * Merges the token in a reply header into this one. A failure throws a KvError with the given
   * outcome. Writes pass `unknown`, because the write was applied and the error must not suggest
   * otherwise.
   */
  learn(header: ReplyHeader | null | undefined, outcome: Outcome = 'notApplied'): void {
    const bytes = header?.token;
    if (bytes === undefined || bytes.byteLength === 0) return;
    try {
      this.mergeMessage(codec.decode(bytes));
    } catch (cause) {
      const code = cause instanceof KvError ? cause.code : 'KV_INTERNAL';
      const reason = messageOf(cause);
      const text = `the node answered, but its reply cannot be added to the session token: ${reason}`;
      throw new KvError(text, { code, outcome, cause });
    }
  }

  /**
   * Builds a request header with the part of the token that the request needs: one hash slot, all
   * slots from a given one, or none for a write. A read also gets the slots of all pinned keys,
   * because the client does not know which of them it will touch.
   */
  headerOf(slots: Slot | { readonly from: Slot } | 'none'): RequestHeader {
    return { token: this.encode(this.selectPositions(slots)), returnToken: true };
  }

  private selectPositions(slots: Slot | { readonly from: Slot } | 'none'): SlotPositionMessage[] {
    if (slots === 'none') return [];
    if (typeof slots === 'object')
      return [...this.positions.values()].filter(({ slot }) => slot >= slots.from);
    return [slots, ...this.pins].flatMap((slot) => this.positions.get(slot) ?? []);
  }

  private encode(positions: SlotPositionMessage[]): Buffer {
    return Buffer.from(codec.encode({ clusterId: this.clusterId, positions }));
  }

  private mergeMessage({ clusterId, positions }: SessionTokenMessage): void {
    if (clusterId === '') return;
    if (this.clusterId !== '' && this.clusterId !== clusterId) {
      throw notAppliedError(
        'KV_TOKEN_MISMATCH',
        `this token is of cluster '${this.clusterId}', the other one of '${clusterId}': ` +
          'use one token for each cluster',
      );
    }
    this.clusterId = clusterId;
    for (const { slot, epoch, revision, logTimeMs } of positions) {
      if (slot >= slotCount) this.pins.add(slot);
      const known = this.positions.get(slot);
      this.positions.set(slot, {
        slot,
        epoch: Math.max(epoch, known?.epoch ?? 0),
        revision: Math.max(revision, known?.revision ?? 0),
        logTimeMs: Math.max(logTimeMs, known?.logTimeMs ?? 0),
      });
    }
  }
}
