/** The title of a page with its actions, or with the reason why there are none. */
import type { ComponentChildren, JSX } from 'preact';
import { useLayoutEffect, useRef } from 'preact/hooks';
import { useDashboard } from '../state/context.js';
import { Dialog } from './dialog.js';
import { Icon } from './icon.js';
import { Command } from './text.js';

interface PageHeaderProps {
  readonly title: string;
  readonly summary: ComponentChildren;
  readonly children?: ComponentChildren;
}

export function PageHeader({ title, summary, children }: PageHeaderProps): JSX.Element {
  const { session, overview, setDialog } = useDashboard();
  const heading = useRef<HTMLHeadingElement>(null);
  // Moving the focus tells screen readers about the new page, and skips the navigation. A deferred
  // effect could take the focus from a field in which the user has begun to type.
  useLayoutEffect(() => {
    document.title = `${title} · ${overview.clusterId} · Quorate`;
    heading.current?.focus({ preventScroll: true });
  }, [title]);
  return (
    <div class="page-header">
      <div>
        <h1 ref={heading} tabIndex={-1}>
          {title}
        </h1>
        <p class="muted">{summary}</p>
      </div>
      <div class="row">
        {children}
        {!session.mayOperate && (
          <button type="button" class="button" onClick={() => setDialog(<ViewOnlyDialog />)}>
            <Icon name="lock" />
            View only
          </button>
        )}
      </div>
    </div>
  );
}

function ViewOnlyDialog(): JSX.Element {
  const { session } = useDashboard();
  if (session.mode === 'full')
    return (
      <Dialog title="View only" summary="Your roles do not allow changes to the cluster.">
        <p>An administrator can create a role that does, and add it to your user:</p>
        <Command text="quorate auth role set operators --operate" />
      </Dialog>
    );
  return (
    <Dialog title="View only" summary="This node offers no actions, and shows no keys.">
      <p>
        Both are available by default once the cluster has access control, because users must then
        log in. Create an administrator first, as <code>docs/operate/security.md</code> describes,
        and run:
      </p>
      <Command text="quorate auth enable" />
      <p>
        Or restart the node with this option, if you trust everyone who can reach its HTTP port:
      </p>
      <Command text="quorate server --dashboard full" />
    </Dialog>
  );
}
