"""`politics demo`: the script (`demo`), the processes it controls (`cluster`) and what each of them runs (`worker`)."""
