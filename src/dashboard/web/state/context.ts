/** What all pages share once the user has logged in and the node has a cluster. */
import { createContext, type JSX } from 'preact';
import { useContext } from 'preact/hooks';
import type { Overview, Session } from '../../protocol.js';
import type { Theme } from './browser.js';

export interface Toast {
  readonly tone: 'good' | 'bad';
  readonly text: string;
}

export interface Dashboard {
  readonly session: Session;
  readonly overview: Overview;
  /** True while the serving node does not answer. The frame then says so for all pages. */
  readonly isDisconnected: boolean;
  readonly theme: Theme;
  /** Shows a dialog, or with undefined removes it. */
  readonly setDialog: (dialog: JSX.Element | undefined) => void;
  readonly showToast: (toast: Toast) => void;
}

export const DashboardContext = createContext<Dashboard | undefined>(undefined);

export function useDashboard(): Dashboard {
  const dashboard = useContext(DashboardContext);
  if (dashboard === undefined) throw new Error('a page was rendered outside the dashboard');
  return dashboard;
}
