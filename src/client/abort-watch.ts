/**
 * Shares one listener among all operations that use the same AbortSignal. Node warns of a leak when
 * a signal has more than ten listeners, and takes linear time to remove each one.
 */
interface Watch {
  readonly callbacks: Set<() => void>;
  readonly listener: () => void;
}

const watches = new WeakMap<AbortSignal, Watch>();

/**
 * Calls `callback` at most once, when the signal is aborted. `unwatchAbort` cancels the
 * registration.
 */
export function watchAbort(signal: AbortSignal | undefined, callback: () => void): void {
  if (signal === undefined) return;
  let watch = watches.get(signal);
  if (watch === undefined) {
    const callbacks = new Set<() => void>();
    const listener = (): void => {
      watches.delete(signal);
      for (const each of callbacks) each();
    };
    watch = { callbacks, listener };
    watches.set(signal, watch);
    signal.addEventListener('abort', listener, { once: true });
  }
  watch.callbacks.add(callback);
}

export function unwatchAbort(signal: AbortSignal | undefined, callback: () => void): void {
  const watch = signal && watches.get(signal);
  if (signal === undefined || watch === undefined) return;
  watch.callbacks.delete(callback);
  if (watch.callbacks.size > 0) return;
  // A signal may live as long as the process, so it must not retain anything from a finished
  // request.
  watches.delete(signal);
  signal.removeEventListener('abort', watch.listener);
}
