/** Labelled fields, and forms that show the broker's refusal next to what was typed. */

import { useId, useLayoutEffect, useState } from "preact/hooks";
import { asError } from "../api/client";
import { words } from "../format";
import { Button, type Children, Problem, toast } from "./basics";

export interface Binding {
  value: string;
  onValue(value: string): void;
}

/** The values of a form, and a function that ties one of them to a field. Other initial values reset the form. */
export function useFields<T extends Record<string, string>>(initial: T) {
  const [values, setValues] = useState(initial);
  const given = JSON.stringify(initial);
  useLayoutEffect(() => setValues(JSON.parse(given)), [given]);
  const bind = (name: keyof T): Binding => ({
    value: values[name] ?? "",
    onValue: (value) => setValues((old) => ({ ...old, [name]: value })),
  });
  return [values, bind] as const;
}

export const optionalNumber = (text: string) => (text === "" ? undefined : Number(text));

interface FieldProps extends Binding {
  label: string;
  hint?: string;
  type?: "text" | "number" | "password" | "search" | "datetime-local";
  /** Makes the field a text area. */
  rows?: number;
  placeholder?: string;
  required?: boolean;
  disabled?: boolean;
  min?: number;
  step?: number | "any";
  autocomplete?: string;
  "aria-invalid"?: boolean;
}

export function Field({ label, hint, onValue, type = "text", ...rest }: FieldProps) {
  const id = useId();
  const control = {
    id,
    spellcheck: false,
    autocomplete: "off",
    autocapitalize: "off" as const,
    "aria-describedby": hint ? `${id}-hint` : undefined,
    onInput: (event: { currentTarget: { value: string } }) => onValue(event.currentTarget.value),
    ...rest,
  };
  return (
    <div class={`field ${type}`}>
      <label for={id}>{label}</label>
      {rest.rows ? <textarea {...control} /> : <input type={type as "text"} {...control} />}
      {hint && <small id={`${id}-hint`}>{hint}</small>}
    </div>
  );
}

/** An option is a name from the API, or a value with its text. */
type Option = string | readonly [value: string, text: string];

export function Select({ label, options, value, onValue }: Binding & { label: string; options: readonly Option[] }) {
  const id = useId();
  const pairs = options.map((option) => (typeof option === "string" ? [option, words(option)] : option));
  return (
    <div class="field select">
      <label for={id}>{label}</label>
      <select id={id} value={value} onChange={(event) => onValue(event.currentTarget.value)}>
        {pairs.map(([name, text]) => (
          <option key={name} value={name}>
            {text}
          </option>
        ))}
      </select>
    </div>
  );
}

export function Check({
  checked,
  onCheck,
  children,
}: Children & { checked: boolean; onCheck(checked: boolean): void }) {
  return (
    <label class="check">
      <input type="checkbox" checked={checked} onChange={(event) => onCheck(event.currentTarget.checked)} />
      {children}
    </label>
  );
}

export interface FormProps extends Children {
  /** The text of the submit button. */
  verb: string;
  onSubmit(): unknown;
  onCancel?(): void;
  /** Puts the fields and the button into one row. */
  inline?: boolean;
  danger?: boolean;
  disabled?: boolean;
}

export function Form({ verb, onSubmit, onCancel, inline, danger, disabled, children }: FormProps) {
  const [{ busy, error }, setState] = useState<{ busy?: boolean; error?: Error }>({});
  const submit = async (event: Event) => {
    event.preventDefault();
    if (busy) return;
    setState({ busy: true });
    try {
      await onSubmit();
      setState({});
    } catch (thrown) {
      setState({ error: asError(thrown) });
      // The user may have closed the dialog while the request ran.
      if (!(event.target as Element).isConnected) toast(`${verb} failed: ${asError(thrown).message}`);
    }
  };
  // A double click or a held Enter key must not apply what it has just previewed.
  const once = (event: MouseEvent) => event.detail > 1 && event.preventDefault();
  const notHeld = (event: KeyboardEvent) => {
    if (event.repeat && event.key === "Enter") event.preventDefault();
  };
  return (
    <form class={inline ? "fields" : "stack"} onSubmit={submit} onKeyDown={notHeld}>
      {children}
      <Problem error={error} />
      <div class="row end">
        {onCancel && <Button onClick={onCancel}>Cancel</Button>}
        <button
          type="submit"
          class={danger ? "danger" : "primary"}
          disabled={disabled}
          aria-disabled={busy}
          onClick={once}
        >
          {verb}
        </button>
      </div>
    </form>
  );
}

/** An answer about the input of a form. It disappears when the input changes. */
export function useAnswerTo<T>(input: unknown) {
  const about = JSON.stringify(input);
  const [last, setLast] = useState<{ about: string; answer: T }>();
  return [last?.about === about ? last.answer : undefined, (answer: T) => setLast({ about, answer })] as const;
}
