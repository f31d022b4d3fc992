/** Hooks that fetch from the API: repeatedly for the cluster's state, and once for a request. */
import { useEffect, useRef, useState } from 'preact/hooks';
import { apiEvents, get, toApiError, type ApiError, type GetPath, type GetReply } from './api.js';

export interface Polled<Reply> {
  /** The last reply. It stays when later requests fail. */
  readonly reply?: Reply;
  /** When that reply arrived, on the browser's clock. */
  readonly receivedAtMs?: number;
  /** The error of the last request, if it failed. */
  readonly error?: ApiError;
}

/** The state of each URL outlives its page, so that all pages still show it if the node dies. */
const lastKnown = new Map<string, Polled<unknown>>();
apiEvents.addEventListener('login', () => lastKnown.clear());

/** Polls a route while the tab is visible, and at once after an action. */
export function usePolling<P extends GetPath>(
  path: P,
  intervalMs: number,
  query = '',
): Polled<GetReply<P>> {
  const url = path + query;
  const [, setUpdates] = useState(0);
  useEffect(() => {
    let timer: number | undefined;
    // Each poll supersedes the previous one, so that a late reply cannot replace a newer one.
    let latest = 0;
    const poll = (): void => {
      clearTimeout(timer);
      const own = ++latest;
      if (document.hidden) return;
      const finish = (state: Polled<unknown>): void => {
        if (own !== latest) return;
        lastKnown.set(url, state);
        setUpdates((count) => count + 1);
        timer = setTimeout(poll, intervalMs);
      };
      get(path, query).then(
        (reply) => finish({ reply, receivedAtMs: Date.now() }),
        (error: unknown) => finish({ ...lastKnown.get(url), error: toApiError(error) }),
      );
    };
    const listeners = new AbortController();
    const stop = (): void => {
      latest++;
      clearTimeout(timer);
      listeners.abort();
    };
    document.addEventListener('visibilitychange', poll, listeners);
    apiEvents.addEventListener('refresh', poll, listeners);
    apiEvents.addEventListener('login', stop, listeners);
    poll();
    return stop;
  }, [url, intervalMs]);
  return (lastKnown.get(url) ?? {}) as Polled<GetReply<P>>;
}

export interface Requested<Reply> extends Polled<Reply> {
  /** Sends the request again. */
  readonly repeat: () => void;
  /** Sends the request again, and keeps the last answer until the new one arrives. */
  readonly refresh: () => void;
}

/**
 * Sends a request whenever `identity` changes and then stays the same for `delayMs`, which lets the
 * user finish typing. It never returns the answer to an earlier identity. A node admits only a few
 * such requests at a time, so each waits for the end of the previous one.
 */
export function useRequest<Reply>(
  identity: string,
  request: (() => Promise<Reply>) | undefined,
  delayMs = 0,
): Requested<Reply> {
  const [answer, setAnswer] = useState<Polled<Reply> & { readonly identity?: string }>({});
  const [repeats, setRepeats] = useState(0);
  const previous = useRef(Promise.resolve());
  const enqueue = useRef<() => void>(undefined);
  useEffect(() => {
    let isCurrent = true;
    let isQueued = false;
    const send = async (): Promise<void> => {
      isQueued = false;
      if (!isCurrent || request === undefined) return;
      const outcome = await request().then(
        (reply) => ({ reply, receivedAtMs: Date.now() }),
        (error: unknown) => ({ error: toApiError(error) }),
      );
      if (isCurrent) setAnswer({ identity, ...outcome });
    };
    enqueue.current = () => {
      if (!isQueued) previous.current = previous.current.then(send);
      isQueued = true;
    };
    const timer = setTimeout(enqueue.current, delayMs);
    return () => {
      isCurrent = false;
      clearTimeout(timer);
      setAnswer({});
    };
  }, [identity, repeats]);
  return {
    ...(answer.identity === identity && answer),
    repeat: () => setRepeats(repeats + 1),
    refresh: () => enqueue.current?.(),
  };
}
