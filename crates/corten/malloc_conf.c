/* jemalloc's settings: docs/decisions/0008-allocator.md. It reads this variable before `main`. */
const char *_rjem_malloc_conf =
    "narenas:4,background_thread:true,max_background_threads:1,dirty_decay_ms:1000,muzzy_decay_ms:0";
