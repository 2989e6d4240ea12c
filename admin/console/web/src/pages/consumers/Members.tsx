// The names of a consumer group's members, or of a KCL application's workers.

import { number, visible } from "../../format";

const SHOWN_MAX = 100;

export function Members({ names }: { names: string[] }) {
  return (
    <span class="chips">
      {names.slice(0, SHOWN_MAX).map((name) => (
        <span key={name} class="chip">
          {visible(name)}
        </span>
      ))}
      {names.length > SHOWN_MAX && `and ${number(names.length - SHOWN_MAX)} more`}
    </span>
  );
}
