import type { ComponentChildren } from "preact";
import type { ButtonStyle } from "../../components/button";
import type { Need } from "../../session";

/** One step of the guide, derived from the cluster's present state. */
export interface Step {
  title: string;
  /** The step is hidden from users who lack this. */
  needs: Need;
  /** Absent while the nodes are being asked. */
  done: boolean | undefined;
  /** What the cluster has, or what to do. Backticks mark code. */
  text: string;
  /** Shown below the text while the step is open. */
  details?: ComponentChildren;
  control: (style: ButtonStyle) => ComponentChildren;
}
