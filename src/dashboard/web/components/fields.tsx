/** Form controls with their labels. */
import type { JSX } from 'preact';
import { useId } from 'preact/hooks';

export type Choice<Value extends string = string> = readonly [value: Value, label: string];

export interface FieldSpec {
  readonly label: string;
  readonly hint?: string;
  readonly placeholder?: string;
  /** With choices the field is a selection, and otherwise a text input. */
  readonly choices?: readonly Choice[];
  readonly isSecret?: boolean;
}

interface FieldProps extends FieldSpec {
  readonly value: string;
  readonly onChange: (value: string) => void;
}

export function Field(props: FieldProps): JSX.Element {
  const { label, hint, placeholder, choices, isSecret, value, onChange } = props;
  const id = useId();
  const shared = { id, value, 'aria-describedby': hint === undefined ? undefined : `${id}-hint` };
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {choices === undefined ? (
        <input
          {...shared}
          {...(isSecret ? { type: 'password' } : { type: 'text' })}
          placeholder={placeholder}
          autocomplete={isSecret ? 'current-password' : 'off'}
          autocapitalize="off"
          spellcheck={false}
          onInput={(event) => onChange(event.currentTarget.value)}
        />
      ) : (
        <select {...shared} onChange={(event) => onChange(event.currentTarget.value)}>
          <Options choices={choices} />
        </select>
      )}
      {hint !== undefined && <p id={`${id}-hint`}>{hint}</p>}
    </div>
  );
}

export function Options({ choices }: { readonly choices: readonly Choice[] }): JSX.Element {
  return (
    <>
      {choices.map(([value, label]) => (
        <option key={value} value={value}>
          {label}
        </option>
      ))}
    </>
  );
}

interface SegmentsProps<Value extends string> {
  readonly label: string;
  readonly choices: readonly Choice<Value>[];
  readonly value: Value;
  readonly onChange: (value: Value) => void;
}

/** Radio buttons that look like a row of tabs. */
export function Segments<Value extends string>(props: SegmentsProps<Value>): JSX.Element {
  const name = useId();
  return (
    <div class="segments" role="radiogroup" aria-label={props.label}>
      {props.choices.map(([value, label]) => (
        <label key={value}>
          <input
            type="radio"
            name={name}
            checked={value === props.value}
            onChange={() => props.onChange(value)}
          />
          {label}
        </label>
      ))}
    </div>
  );
}
