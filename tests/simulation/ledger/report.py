"""Shortens a plan that breaks a promise, and describes what happened."""

from dataclasses import replace

from tests.simulation.ledger.hosts import play
from tests.simulation.ledger.judge import judge
from tests.simulation.ledger.plans import Plan
from tests.simulation.ledger.story import Story


def shorten(plan: Plan) -> Plan:
    """Return a plan that still fails, without the steps that it does not need. That takes a play for each step."""
    for index in reversed(range(len(plan.steps))):
        shorter = replace(plan, steps=plan.steps[:index] + plan.steps[index + 1 :])
        if judge(play(shorter)).faults:
            plan = shorter
    return plan


def describe(story: Story) -> str:
    """Return the story's runs, events, commands and faults, in the order of time."""
    lines = []
    for run in story.ledger:
        tick = "" if run.tick is None else f" of tick {run.tick:g}"
        lines.append((run.start, f"run{tick} in process {run.process}: {run.outcome} at {run.end:.1f}"))
    for event in story.events:
        processes = f"processes {sorted(event.before)} -> {sorted(event.after)}"
        lines.append((event.start, f"{event.kind} until {event.end:.1f}; {processes}"))
    for command in story.commands:
        tick = "" if command.tick is None else f" of tick {command.tick:g}"
        lines.append((command.at, f"{command.kind}{tick}"))
    for fault in judge(story).faults:
        lines.append((fault.at, f"{fault.kind.upper()}: {fault.text}"))
    return "\n".join([str(story.job), *(f"{at:8.1f}  {text}" for at, text in sorted(lines))])
