/** A table with pages. The first column names its row. */
import type { ComponentChildren, JSX } from 'preact';
import { useState } from 'preact/hooks';
import { formatCount } from '../text/format.js';
import { IconButton } from './icon.js';

/** The style is a list of classes: `number`, `wrap`, or `secondary` to hide it on phones. */
export type Column<Row> = readonly [
  title: string,
  render: (row: Row) => ComponentChildren,
  style?: string,
];

interface TableProps<Row> {
  readonly label: string;
  readonly columns: readonly Column<Row>[];
  readonly rows: readonly Row[];
  readonly identify: (row: Row) => string | number;
  readonly rowsPerPage?: number;
}

export function Table<Row>(props: TableProps<Row>): JSX.Element {
  const { label, columns, rows, identify, rowsPerPage = 20 } = props;
  const [wantedPage, setPage] = useState(0);
  const pages = Math.max(1, Math.ceil(rows.length / rowsPerPage));
  const page = Math.min(wantedPage, pages - 1);
  const first = page * rowsPerPage;
  const shown = rows.slice(first, first + rowsPerPage);
  const turn = (step: number): void => setPage((page + step + pages) % pages);
  return (
    <>
      <div class="table-scroll" role="group" aria-label={label} tabIndex={0}>
        <table aria-label={label}>
          <thead>
            <tr>
              {columns.map(([title, , style], at) => (
                <th key={at} scope="col" class={style}>
                  {title}
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {shown.map((row) => (
              <TableRow key={identify(row)} columns={columns} row={row} />
            ))}
          </tbody>
        </table>
      </div>
      {pages > 1 && (
        <div class="card-footer row spread">
          {formatCount(first + 1)}–{formatCount(first + shown.length)} of {formatCount(rows.length)}
          <div class="row">
            <IconButton icon="left" label="Previous page" onClick={() => turn(-1)} />
            <IconButton icon="right" label="Next page" onClick={() => turn(1)} />
          </div>
        </div>
      )}
    </>
  );
}

function TableRow<Row>(
  props: Pick<TableProps<Row>, 'columns'> & { readonly row: Row },
): JSX.Element {
  return (
    <tr>
      {props.columns.map(([, render, style], at) =>
        at === 0 ? (
          <th key={at} scope="row" class={style}>
            {render(props.row)}
          </th>
        ) : (
          <td key={at} class={style}>
            {render(props.row)}
          </td>
        ),
      )}
    </tr>
  );
}
