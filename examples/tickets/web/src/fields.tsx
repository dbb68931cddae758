export function Email({ label = "E-mail address", initial }: { label?: string; initial?: string }) {
  return <label>{label} <input name="email" type="email" autoComplete="email" defaultValue={initial} required /></label>;
}

export function Password({ label = "Password" }: { label?: string }) {
  return <label>{label} <input name="password" type="password" autoComplete="current-password" required /></label>;
}

export function NewPassword({ name = "password", label = "Password" }: { name?: string; label?: string }) {
  return (
    <label>
      {label}, of at least 8 characters
      <input name={name} type="password" autoComplete="new-password" minLength={8} required />
    </label>
  );
}
