import * as full from 'quorate';
import * as client from 'quorate-client';
import { expect, test, vi } from 'vitest';
import useClient from './use-client.cjs';

vi.useFakeTimers({ now: 0 });

for (const [name, api] of Object.entries({ quorate: full, 'quorate-client': client }))
  test(`${name} works with fake timers, even if they jump`, async () => {
    const result = useClient(api);
    vi.advanceTimersByTime(3_600_000);
    expect(await result).toBe(process.env.EXPECTED);
    expect(vi.getTimerCount()).toBe(0);
  });
