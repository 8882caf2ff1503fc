"""The smallest module that defines a job. Any other import would flatter the ratio in `isolation`."""

from politics import TokenWorker


class EmptyJob(TokenWorker):
    group = "bench"
    iteration_length = 0.1
    sticky = True
    announce = False

    def perform(self) -> None:
        pass
