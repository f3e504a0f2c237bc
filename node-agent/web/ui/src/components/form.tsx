import { Search } from "lucide-preact";
import { createContext, type ComponentChildren } from "preact";
import { useId, useState } from "preact/hooks";
import { classes } from "../format";

/** Whether the surrounding dialog waits for the answer to its request. */
export const Submitting = createContext(false);

export interface Bound<T> {
  value: T;
  onChange: (value: T) => void;
}

export interface Form<V> {
  values: V;
  set: (changes: Partial<V>) => void;
  /** Connects a field to one value: `<TextField label="Name" {...form.bind("name")} />`. */
  bind: <K extends keyof V>(key: K) => Bound<V[K]>;
}

export function useForm<V extends object>(initial: V): Form<V> {
  const [values, setValues] = useState(initial);
  return {
    values,
    set: (changes) => setValues((old) => ({ ...old, ...changes })),
    bind: (key) => ({ value: values[key], onChange: (value) => setValues((old) => ({ ...old, [key]: value })) }),
  };
}

interface FieldProps {
  label: string;
  hint?: ComponentChildren;
  error?: string;
  required?: boolean;
  disabled?: boolean;
}

interface ControlProps {
  id: string;
  required?: boolean;
  disabled?: boolean;
  "aria-invalid": boolean;
  "aria-describedby"?: string;
}

/** A label and a hint around any control. */
export function Field({
  label,
  hint,
  error,
  required,
  disabled,
  children,
}: FieldProps & { children: (control: ControlProps) => ComponentChildren }) {
  const id = useId();
  const note = error || hint;
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {children({
        id,
        required,
        disabled,
        "aria-invalid": !!error,
        "aria-describedby": note ? `${id}-note` : undefined,
      })}
      {note && (
        <div id={`${id}-note`} class={classes("hint", error && "error")}>
          {note}
        </div>
      )}
    </div>
  );
}

interface TextProps extends FieldProps, Bound<string> {
  type?: "text" | "password" | "email" | "url";
  placeholder?: string;
  pattern?: string;
  autocomplete?: string;
  mono?: boolean;
  /** Makes the field a text area. */
  rows?: number;
}

export function TextField(props: TextProps) {
  // Preact's types accept each of these, but not their union.
  const type = (props.type ?? "text") as "text";
  const shared = {
    class: classes("input", props.mono && "mono"),
    value: props.value,
    placeholder: props.placeholder,
    autocomplete: props.autocomplete ?? "off",
    autocapitalize: "off" as const,
    spellcheck: false,
    onInput: (event: { currentTarget: { value: string } }) => props.onChange(event.currentTarget.value),
  };
  return (
    <Field {...props}>
      {(control) =>
        props.rows ? (
          <textarea {...control} {...shared} rows={props.rows} />
        ) : (
          <input {...control} {...shared} type={type} pattern={props.pattern} />
        )
      }
    </Field>
  );
}

/** The value is NaN while the field is empty. */
export function NumberField(
  props: FieldProps & Bound<number> & { min?: number; max?: number; step?: number | "any"; placeholder?: string },
) {
  // "1." and "1.0" are both 1: keep what was typed while it still means the value.
  const [typed, setTyped] = useState("");
  const text = Object.is(parseFloat(typed), props.value) ? typed : Number.isNaN(props.value) ? "" : String(props.value);
  return (
    <Field {...props}>
      {(control) => (
        <input
          {...control}
          class="input"
          type="number"
          min={props.min}
          max={props.max}
          step={props.step}
          placeholder={props.placeholder}
          value={text}
          onInput={({ currentTarget }) => {
            setTyped(currentTarget.value);
            props.onChange(parseFloat(currentTarget.value));
          }}
        />
      )}
    </Field>
  );
}

export type Option<T extends string = string> = T | { value: T; label: string; disabled?: boolean };

const expand = <T extends string>(option: Option<T>) =>
  typeof option === "string" ? { value: option, label: option, disabled: false } : option;

type Choice<T extends string> = Bound<T> & { options: readonly Option<NoInfer<T>>[] };

export function SelectField<T extends string>(props: FieldProps & Choice<T>) {
  return (
    <Field {...props}>
      {(control) => (
        <select
          {...control}
          class="input"
          value={props.value}
          onChange={(event) => props.onChange(event.currentTarget.value as T)}
        >
          {props.options.map(expand).map(({ value, label, disabled }) => (
            <option key={value} value={value} disabled={disabled}>
              {label}
            </option>
          ))}
        </select>
      )}
    </Field>
  );
}

export function CheckField(props: FieldProps & Bound<boolean>) {
  return (
    <label class="check">
      <input
        type="checkbox"
        checked={props.value}
        required={props.required}
        disabled={props.disabled}
        onChange={(event) => props.onChange(event.currentTarget.checked)}
      />
      <span>
        {props.label}
        {props.hint && <span class="hint">{props.hint}</span>}
      </span>
    </label>
  );
}

/** A choice among a few options that are all visible. */
export function Segmented<T extends string>(props: Choice<T> & { label: string }) {
  return (
    <div class="segmented" role="group" aria-label={props.label}>
      {props.options.map(expand).map(({ value, label, disabled }) => (
        <button
          key={value}
          type="button"
          aria-pressed={value === props.value}
          disabled={disabled}
          onClick={() => props.onChange(value)}
        >
          {label}
        </button>
      ))}
    </div>
  );
}

/** The filter of a list. The key `/` focuses it. */
export function SearchBox({ label, value, onChange }: Bound<string> & { label: string }) {
  return (
    <div class="search">
      <Search />
      <input
        class="input"
        type="search"
        aria-label={label}
        placeholder={label}
        value={value}
        onInput={(event) => onChange(event.currentTarget.value)}
      />
    </div>
  );
}
