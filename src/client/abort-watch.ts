/**
 * Shares one listener among all operations that use the same AbortSignal. Node warns of a leak when
 * a signal has more than ten listeners, and takes linear time to remove each one.
 */
interface Watch {
  readonly reactions: Set<() => void>;
  readonly listener: () => void;
}

const watches = new WeakMap<AbortSignal, Watch>();

/**
 * Calls `callback` at most once, when the signal is aborted. `unwatchAbort` cancels the
 * registration.
 */
export function watchAbort(signal: AbortSignal | undefined, react: () => void): void {
  if (signal === undefined) return;
  let watch = watches.get(signal);
  if (watch === undefined) {
    const reactions = new Set<() => void>();
    const listener = (): void => {
      watches.delete(signal);
      for (const each of reactions) each();
    };
    watch = { reactions, listener };
    watches.set(signal, watch);
    signal.addEventListener('abort', listener, { once: true });
  }
  watch.reactions.add(react);
}

export function stopWatching(signal: AbortSignal | undefined, react: () => void): void {
  const watch = signal && watches.get(signal);
  if (signal === undefined || watch === undefined) return;
  watch.reactions.delete(react);
  if (watch.reactions.size > 0) return;
  // A signal may live as long as the process, so it must not retain anything from a finished
  // request.
  watches.delete(signal);
  signal.removeEventListener('abort', watch.listener);
}
