/**
 * A cancellation token for a request, stream or connection. It is like an `AbortController`, but
 * allocates nothing until somebody listens, so every put and get can have one.
 *
 *     const stopListening = call.onEnded(() => queue.delete(waiter));
 */
import type { Cancel } from './clock.js';

/** The view of a lifetime for code that must stop with it, but may not end it. */
export type EndSignal = Pick<Lifetime, 'ended' | 'onEnded'>;

export class Lifetime {
  protected readonly parent: Lifetime | undefined;
  private hasEnded = false;
  private listeners: Set<() => void> | undefined;

  /** A lifetime ends at the latest with its parent. */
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

  /** Calls `listener` once at the end, or at once if that has passed. */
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
