/** Hooks for the state of the browser: the address, the colour theme, the time and sizes. */
import type { RefObject } from 'preact';
import { useEffect, useLayoutEffect, useState } from 'preact/hooks';

const themeItem = 'quorate-theme';
const darkPreference = matchMedia('(prefers-color-scheme: dark)');

/** Returns `read()`, and renders again whenever the event occurs. */
function useEventValue<Value>(target: EventTarget, event: string, read: () => Value): Value {
  const [value, setValue] = useState(read);
  useLayoutEffect(() => {
    const update = (): void => setValue(read());
    target.addEventListener(event, update);
    return () => target.removeEventListener(event, update);
  }, []);
  return value;
}

/** Returns the address after `#/`, such as 'shards/3'. A fragment works behind any reverse proxy. */
export const useRoute = (): string =>
  useEventValue(window, 'hashchange', () => location.hash.replace(/^#\/?/, ''));

export const useIsHidden = (): boolean =>
  useEventValue(document, 'visibilitychange', () => document.hidden);

export type Theme = 'light' | 'dark';

/** Returns the theme and a function that switches it. It follows the system until it is switched. */
export function useTheme(): readonly [Theme, () => void] {
  const system = useEventValue(darkPreference, 'change', () =>
    darkPreference.matches ? 'dark' : 'light',
  );
  const [chosen, setChosen] = useState(() => localStorage.getItem(themeItem));
  const theme = chosen === 'light' || chosen === 'dark' ? chosen : system;
  useLayoutEffect(() => {
    document.documentElement.dataset['theme'] = theme;
  }, [theme]);
  const switchTheme = (): void => {
    const other = theme === 'dark' ? 'light' : 'dark';
    if (other === system) localStorage.removeItem(themeItem);
    else localStorage.setItem(themeItem, other);
    setChosen(localStorage.getItem(themeItem));
  };
  return [theme, switchTheme];
}

/** Returns the time, and renders again every second. */
export function useNow(): number {
  const [now, setNow] = useState(Date.now);
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), 1000);
    return () => clearInterval(timer);
  }, []);
  return now;
}

/** Returns the width of an element in CSS pixels, which is 0 until it has been laid out. */
export function useWidth(element: RefObject<HTMLElement | null>): number {
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(entry?.contentRect.width ?? 0));
    if (element.current !== null) observer.observe(element.current);
    return () => observer.disconnect();
  }, []);
  return width;
}
