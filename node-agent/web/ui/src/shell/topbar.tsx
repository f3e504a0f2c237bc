import { ListChecks, LoaderCircle, Menu as MenuIcon, Monitor, Moon, Search, Sun } from "lucide-preact";
import { url } from "../api/client";
import { Button } from "../components/button";
import { Menu, type MenuItem } from "../components/menu";
import { taskTitle } from "../components/task";
import { useTasks } from "../live/lists";
import { navigate } from "../router";
import { isDark, theme } from "../theme";
import { Help } from "./help";

const THEMES = [
  ["system", "System theme", Monitor],
  ["light", "Light theme", Sun],
  ["dark", "Dark theme", Moon],
] as const;

export const themeItems = (): MenuItem[] =>
  THEMES.map(([value, label, icon]) => ({
    label,
    icon,
    checked: theme.value === value,
    onSelect: () => (theme.value = value),
  }));

function RunningTasks() {
  const running = useTasks().data?.tasks.filter((task) => task.state === "running") ?? [];
  if (running.length === 0) return null;
  return (
    <Menu
      label={`${running.length} running`}
      items={() => [
        ...running.slice(0, 8).map((task) => ({
          label: `${taskTitle(task)} (${task.task_id})`,
          onSelect: () => navigate(url`/tasks/${task.task_id}`),
        })),
        "separator",
        { label: "All tasks", icon: ListChecks, onSelect: () => navigate("/tasks") },
      ]}
    >
      <LoaderCircle class="spin toned tone-info" />
      {running.length} <span class="wide-only">running</span>
    </Menu>
  );
}

export function Topbar(props: { onNavigation: () => void; onSearch: () => void }) {
  return (
    <header class="topbar">
      <Button class="nav-toggle" variant="ghost" icon={MenuIcon} label="Open navigation" onClick={props.onNavigation} />
      <Button class="search-button" icon={Search} onClick={props.onSearch}>
        <span class="grow truncate">Search or run a command</span>
        <kbd class="wide-only">{navigator.userAgent.includes("Mac") ? "⌘ K" : "Ctrl K"}</kbd>
      </Button>
      <RunningTasks />
      <Help />
      <Menu label="Theme" class="ghost icon-only" items={themeItems}>
        {isDark.value ? <Moon /> : <Sun />}
      </Menu>
    </header>
  );
}
