/**
 * Shares one listener among all operations that use the same AbortSignal. Node warns of a leak when
 * a signal has more than ten listeners, and takes linear time to remove each one.
 */
interface SharedAbortListener {
  readonly callbacks: Set<() => void>;
  readonly listener: () => void;
}

const listenersBySignal = new WeakMap<AbortSignal, SharedAbortListener>();

/**
 * Calls `callback` at most once, when the signal is aborted. `unwatchAbort` cancels the
 * registration.
 */
export function watchAbort(signal: AbortSignal | undefined, callback: () => void): void {
  if (signal === undefined) return;
  let watch = listenersBySignal.get(signal);
  if (watch === undefined) {
    const callbacks = new Set<() => void>();
    const listener = (): void => {
      listenersBySignal.delete(signal);
      for (const each of callbacks) each();
    };
    watch = { callbacks, listener };
    listenersBySignal.set(signal, watch);
    signal.addEventListener('abort', listener, { once: true });
  }
  watch.callbacks.add(callback);
}

export function unwatchAbort(signal: AbortSignal | undefined, callback: () => void): void {
  const watch = signal && listenersBySignal.get(signal);
  if (signal === undefined || watch === undefined) return;
  watch.callbacks.delete(callback);
  if (watch.callbacks.size > 0) return;
  // A signal may live as long as the process, so it must not retain anything from a finished
  // request.
  listenersBySignal.delete(signal);
  signal.removeEventListener('abort', watch.listener);
}
