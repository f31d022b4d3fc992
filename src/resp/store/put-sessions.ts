/**
 * Applies a forwarded SET with a TTL exactly once, even if its leader is lost.
 *
 * This node acts as a client of the shard, and gives each put a sequence number in a client session.
 * For example, if the connection breaks after put 7 was sent, put 7 is sent again. The next
 * leader either applies it or returns its stored result, so it cannot overwrite a later value.
 */
import { randomBytes } from 'node:crypto';
import { KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import { commandTimeoutMs } from '../../router/calls/command-deadline.js';
import { isReplyLost } from '../../router/forwarding/delivery-errors.js';
import type { Session, Write, WriteOperation } from '../../shard/apply/command.js';
import type { RequestBatcher } from './request-batcher.js';
import { bufferedResultsMax } from '../../shard/apply/fixed-limits.js';

export interface KeyWrite extends Write {
  readonly operation: WriteOperation;
  /** A resent put keeps its first deadline, so it ends while the shard still has the first result. */
  readonly deadlineMs?: number;
}

const clientIdBytes = 16;
/** The number of lost replies after which a put fails with an unknown outcome. */
const attemptsMax = 4;
/** No attempt starts later, so that each has time to find a leader before the deadline. */
const resendMsMax = commandTimeoutMs - 15_000;

/** A sliding window of sequence numbers, which is no longer than what a shard remembers of a client. */
class SequenceWindow {
  private readonly clientId = randomBytes(clientIdBytes);
  /** Whether each put from `first` on has been answered. */
  private readonly answered: boolean[] = [];
  private first = 1;

  get isFull(): boolean {
    return this.answered.length === bufferedResultsMax;
  }

  begin(): Session {
    const { clientId, first, answered } = this;
    const sequence = first + answered.length;
    answered.push(false);
    return { clientId, sequence, firstUnacknowledged: first, notAfterMs: 0 };
  }

  end({ sequence }: Session): void {
    this.answered[sequence - this.first] = true;
    for (; this.answered[0] === true; this.first++) this.answered.shift();
  }
}

export class PutSessions<Result> {
  private readonly batcher: Pick<RequestBatcher<KeyWrite, Result>, 'add'>;
  private readonly clock: Clock;
  /** Each shard has its own sessions, so that one without a leader does not fill the others' windows. */
  private readonly windowsByShard = new WeakMap<object, SequenceWindow[]>();

  constructor(batcher: PutSessions<Result>['batcher'], clock: Clock) {
    this.batcher = batcher;
    this.clock = clock;
  }

  /** Sends a put, and calls `done` exactly once. `shard` only selects the session. */
  write(operation: WriteOperation, shard: object, done: (result: Result | KvError) => void): void {
    const window = this.findOpenWindow(shard);
    const write = { operation, session: window.begin() };
    const startMs = this.clock.monotonicMs();
    const resendUntilMs = startMs + resendMsMax;
    let attempts = 0;
    let lostReply: KvError | undefined;
    const onResult = (result: Result | KvError): void => {
      if (result instanceof KvError && isReplyLost(result)) {
        lostReply = result;
        if (++attempts < attemptsMax && this.clock.monotonicMs() < resendUntilMs) {
          this.batcher.add({ deadlineMs: startMs + commandTimeoutMs, ...write }, onResult);
          return;
        }
      }
      window.end(write.session);
      // Only a result from the log tells what became of an earlier attempt.
      const isFromLog = !(result instanceof KvError) || result.code === 'KV_WRONG_TYPE';
      done(isFromLog ? result : (lostReply ?? result));
    };
    this.batcher.add(write, onResult);
  }

  private findOpenWindow(shard: object): SequenceWindow {
    const windows = this.windowsByShard.get(shard) ?? [];
    const open = windows.find(({ isFull }) => !isFull);
    if (open !== undefined) return open;
    const added = new SequenceWindow();
    this.windowsByShard.set(shard, [...windows, added]);
    return added;
  }
}
