/** The Keys page: a read-only search by prefix. */
import type { JSX } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { Base64, KeyPage, KeySummary } from '../../protocol.js';

import { Card } from '../components/card.js';
import { Field } from '../components/fields.js';
import { Icon } from '../components/icon.js';
import { PageHeader } from '../components/page-header.js';
import { Empty, Notice, Refusal, Skeleton } from '../components/status.js';
import { Table, type Column } from '../components/table.js';
import { Bytes } from '../components/text.js';
import { post, toApiError, type ApiError } from '../state/api.js';
import { useDashboard } from '../state/context.js';
import { decodeTypedBytes, encodeTypedBytes } from '../text/escape.js';
import { abbreviateList, countNoun } from '../text/format.js';
import { formatExpiry, KeyDetail, typeNames } from './key-detail.js';

const keysListedMax = 2000;
/** One click continues a search until it has found this many more keys, or made this many scans. */
const keysPerClick = 50;
const scansPerClickMax = 16;
const prefixesShownMax = 8;
const skippedShardsShownMax = 20;
/** The list shows 255 bytes of a key, which are this many characters of base64. */
const listedBase64Max = 340;

interface Search extends KeyPage {
  readonly prefix: Base64;
  readonly isRunning: boolean;
  readonly error?: ApiError;
}

const beginSearch = (prefix: Base64): Search => ({
  prefix,
  keys: [],
  cursor: null,
  progress: 0,
  isRunning: true,
});

/** Returns the current search, and a function that replaces it and fetches its next keys. */
function useSearch(firstPrefix: Base64): readonly [Search, (from: Search) => void] {
  const [search, setSearch] = useState(beginSearch(firstPrefix));
  const latest = useRef(0);
  const run = async (from: Search): Promise<void> => {
    const { prefix, keys, cursor, progress, skippedShards = [] } = from;
    const own = ++latest.current;
    let state: Search = { prefix, keys, cursor, progress, skippedShards, isRunning: true };
    for (let scans = 1; state.isRunning; scans++) {
      setSearch(state);
      try {
        const page = await post('api/keys', {
          prefix,
          ...(state.cursor !== null && { cursor: state.cursor }),
        });
        const found = [...state.keys, ...page.keys];
        const isRunning =
          page.cursor !== null &&
          scans < scansPerClickMax &&
          found.length < keys.length + keysPerClick;
        const skipped = new Set([...(state.skippedShards ?? []), ...(page.skippedShards ?? [])]);
        state = { ...page, prefix, keys: found, skippedShards: [...skipped], isRunning };
      } catch (error) {
        state = { ...state, isRunning: false, error: toApiError(error) };
      }
      if (own !== latest.current) return;
    }
    setSearch(state);
  };
  // A deferred effect could run after the user's first search, and replace it.
  useLayoutEffect(() => {
    void run(search);
    return () => void latest.current++;
  }, []);
  return [search, (from) => void run(from)];
}

export function KeysPage(): JSX.Element {
  const { mode, readablePrefixes } = useDashboard().session;
  return (
    <>
      <PageHeader title="Keys" summary="Find keys by their prefix, and read their values." />
      {mode === 'full' && readablePrefixes.length > 0 ? (
        <KeyBrowser prefixes={readablePrefixes} />
      ) : (
        <div class="card">
          <Empty icon="lock" title="Keys are hidden">
            {mode === 'full' ? (
              'Your roles do not allow reading any key. An administrator can change that.'
            ) : (
              <>
                This dashboard is view-only. It shows keys once the cluster has access control (
                <code>quorate auth enable</code>), or if the node runs with{' '}
                <code>--dashboard full</code>.
              </>
            )}
          </Empty>
        </div>
      )}
    </>
  );
}

function KeyBrowser({ prefixes }: { readonly prefixes: readonly Base64[] }): JSX.Element {
  const firstPrefix = prefixes.includes('') ? '' : (prefixes[0] ?? '');
  const [typed, setTyped] = useState(decodeTypedBytes(firstPrefix));
  const [search, continueSearch] = useSearch(firstPrefix);
  const [selected, select] = useState<Base64 | undefined>(undefined);
  const submit = (event: Event): void => {
    event.preventDefault();
    select(undefined);
    continueSearch(beginSearch(encodeTypedBytes(typed)));
  };
  const allowed = abbreviateList(prefixes.map(decodeTypedBytes), prefixesShownMax);
  const hint =
    firstPrefix === ''
      ? 'Write \\xNN for any byte, and \\\\ for a backslash.'
      : `You may read: ${allowed}`;
  return (
    <>
      <form class="card selection" role="search" onSubmit={submit}>
        <Field
          label="Prefix"
          placeholder="All keys"
          hint={hint}
          value={typed}
          onChange={setTyped}
        />
        <button class="button primary">
          <Icon name="search" />
          Search
        </button>
      </form>
      {search.error !== undefined && (
        <Refusal error={search.error} onRepeat={() => continueSearch(search)} />
      )}
      <SkippedShards shards={search.skippedShards ?? []} />
      <div class="columns keys">
        <Results
          search={search}
          selected={selected}
          onSelect={select}
          onMore={() => continueSearch(search)}
        />
        {selected === undefined ? (
          <div class="card secondary">
            <Empty icon="keys" title="No key selected">
              Select a key to see its value or elements.
            </Empty>
          </div>
        ) : (
          <KeyDetail name={selected} />
        )}
      </div>
    </>
  );
}

function SkippedShards({ shards }: { readonly shards: readonly number[] }): JSX.Element | null {
  if (shards.length === 0) return null;
  return (
    <Notice tone="warn" title={`The keys of ${countNoun(shards.length, 'shard')} are missing.`}>
      No answer from shard {abbreviateList(shards.map(String), skippedShardsShownMax)}.
    </Notice>
  );
}

interface ResultsProps {
  readonly search: Search;
  readonly selected: Base64 | undefined;
  readonly onSelect: (key: Base64) => void;
  readonly onMore: () => void;
}

function Results({ search, selected, onSelect, onMore }: ResultsProps): JSX.Element {
  const { keys, cursor, progress, isRunning, error } = search;
  const columns: readonly Column<KeySummary>[] = [
    [
      'Key',
      ({ key }) => (
        <button
          type="button"
          class="key-choice"
          aria-current={key === selected}
          onClick={() => onSelect(key)}
        >
          <Bytes base64={key.slice(0, listedBase64Max)} isCutOff={key.length > listedBase64Max} />
        </button>
      ),
      'wrap',
    ],
    ['Type', ({ type }) => typeNames[type]],
    [
      'Expires',
      ({ ttlMs }) => <span class={ttlMs === null ? 'muted' : ''}>{formatExpiry(ttlMs)}</span>,
      'number',
    ],
  ];
  return (
    <Card title="Results" remark={<span role="status">{countNoun(keys.length, 'key')}</span>}>
      {keys.length > 0 && (
        <Table
          label="Keys"
          columns={columns}
          rows={keys}
          identify={({ key }) => key}
          rowsPerPage={Number.MAX_SAFE_INTEGER}
        />
      )}
      {keys.length === 0 && isRunning && <Skeleton />}
      {keys.length === 0 && !isRunning && (
        <Empty icon="search" title={error === undefined ? 'No keys found' : 'The search failed'}>
          {error === undefined && cursor === null && !search.skippedShards?.length
            ? 'No key begins with this prefix.'
            : 'Some slots have not been searched.'}
        </Empty>
      )}
      {cursor !== null && (
        <div class="card-footer row spread">
          Searched {Math.floor(progress * 1000) / 10}% of the slots
          {keys.length < keysListedMax ? (
            <button type="button" class="button" onClick={() => isRunning || onMore()}>
              {isRunning ? 'Searching…' : 'Search further'}
            </button>
          ) : (
            <span>Use a longer prefix to see others.</span>
          )}
        </div>
      )}
    </Card>
  );
}
