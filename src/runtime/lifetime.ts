/**
 * A cancellation token for a request, stream or connection. It is like an `AbortController`, but
 * allocates nothing until somebody listens, so every put and get can have one.
 *
 *     const stopListening = call.onEnded(() => queue.delete(waiter));
 */
import type { Cancel } from './clock.js';

/** The read-only side of a `Lifetime`, as an `AbortSignal` is that of an `AbortController`. */
export type EndSignal = Pick<Lifetime, 'ended' | 'onEnded'>;

export class Lifetime {
  protected readonly parent: Lifetime | undefined;
  private hasEnded = false;
  private listeners: Set<() => void> | undefined;

  /** Ending the parent also ends this lifetime. */
  constructor(parent?: Lifetime) {
    this.parent = parent;
  }

  get ended(): boolean {
    return this.hasEnded || this.parent?.ended === true;
  }

  end(): void {
    this.hasEnded = true;
    this.listeners?.forEach((notify) => notify());
  }

  /** Calls `listener` when the lifetime ends, or immediately if it has already ended. */
  onEnded(listener: () => void): Cancel {
    if (this.ended) {
      listener();
      return () => undefined;
    }
    const cancel = (): void => {
      this.listeners?.delete(notify);
      cancelAtParent?.();
    };
    const notify = (): void => {
      cancel();
      listener();
    };
    const cancelAtParent = this.parent?.onEnded(notify);
    (this.listeners ??= new Set()).add(notify);
    return cancel;
  }
}
