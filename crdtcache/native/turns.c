/* Calls that change something around a function, and undo it afterwards. In Python, a signal handler could raise
 * between the two steps, and another thread could come between reading the switch interval and setting it. */
#include "fast_path.h"

/* -- the switch interval; `crdtcache.process.switch_interval` explains the design ------------------------------------ */

/* The short intervals are FIRST_SENTINEL_US + i, and each stands for the interval usual_us[i] of the application.
 * These four survive `setswitchinterval(getswitchinterval())`, which rounds 100 and 105 down. */
#define FIRST_SENTINEL_US 101
#define SENTINELS 4

static long long usual_us[SENTINELS], last_use[SENTINELS], uses;
static int turns;
static PyObject *get_interval, *set_interval;

int turns_init(void)
{
    get_interval = Py_XNewRef(PySys_GetObject("getswitchinterval"));
    set_interval = Py_XNewRef(PySys_GetObject("setswitchinterval"));
    return get_interval != NULL && set_interval != NULL ? 0 : (PyErr_SetString(PyExc_ImportError, "sys is incomplete"), -1);
}

/* -1 with an exception. */
static long long read_us(void)
{
    PyObject *seconds = PyObject_CallNoArgs(get_interval);
    long long us = seconds != NULL ? (long long)(PyFloat_AsDouble(seconds) * 1e6 + 0.5) : -1;
    Py_XDECREF(seconds);
    return PyErr_Occurred() ? -1 : us;
}

/* Python keeps whole microseconds, and rounds down. */
static PyObject *seconds_of(long long us) { return PyFloat_FromDouble((us + 0.5) / 1e6); }

static bool write_us(long long us)
{
    PyObject *seconds = seconds_of(us);
    bool is_set = seconds != NULL && succeeded(PyObject_CallOneArg(set_interval, seconds));
    Py_XDECREF(seconds);
    return is_set;
}

static long long usual_of(long long us)
{
    bool is_sentinel = us >= FIRST_SENTINEL_US && us < FIRST_SENTINEL_US + SENTINELS
                       && usual_us[us - FIRST_SENTINEL_US];
    return is_sentinel ? usual_us[us - FIRST_SENTINEL_US] : us;
}

static bool shorten(void)
{
    long long us = read_us();
    if (us < FIRST_SENTINEL_US + SENTINELS)
        return us >= 0;
    int sentinel = 0; /* that of this interval, or else the least recently used one */
    for (int i = 1; i < SENTINELS && usual_us[sentinel] != us; i++)
        if (usual_us[i] == us || last_use[i] < last_use[sentinel])
            sentinel = i;
    usual_us[sentinel] = us;
    last_use[sentinel] = ++uses;
    return write_us(FIRST_SENTINEL_US + sentinel);
}

static bool restore(void)
{
    long long us = read_us();
    return us >= 0 && (usual_of(us) == us || write_us(usual_of(us)));
}

/* briefly(function, *arguments): its result, with a short switch interval meanwhile. */
PyObject *briefly(PyObject *module, PyObject *const *arguments, Py_ssize_t count)
{
    if (count < 1)
        return PyErr_Format(PyExc_TypeError, "briefly() takes a function");
    if (!shorten())
        return NULL;
    turns++;
    PyObject *result = PyObject_Vectorcall(arguments[0], arguments + 1, count - 1, NULL), *type, *error, *trace;
    turns -= turns > 0; /* it is 0 in a child that was forked by `function` */
    if (turns == 0) {
        PyErr_Fetch(&type, &error, &trace);
        restore(); /* it fails only without memory, and then the next turn does it */
        PyErr_Restore(type, error, trace);
    }
    return result;
}

/* hurry(): shorten the switch interval until the next call of `briefly` ends. */
PyObject *hurry(PyObject *module, PyObject *unused) { return shorten() ? Py_NewRef(Py_None) : NULL; }

/* forget_turns(): in a forked child, restore the switch interval, which the threads of the parent no longer will. */
PyObject *forget_turns(PyObject *module, PyObject *unused)
{
    turns = 0;
    return restore() ? Py_NewRef(Py_None) : NULL;
}

/* usual_interval(): the switch interval outside of turns, in seconds that set exactly this interval again. */
PyObject *usual_interval(PyObject *module, PyObject *unused)
{
    long long us = read_us();
    return us < 0 ? NULL : seconds_of(usual_of(us));
}

/* -- locks ----------------------------------------------------------------------------------------------------------- */

/* if_free(locks, function, *arguments): its result, with all locks of the tuple held. None if one is not free. */
PyObject *if_free(PyObject *module, PyObject *const *arguments, Py_ssize_t count)
{
    if (count < 2 || !PyTuple_Check(arguments[0]))
        return PyErr_Format(PyExc_TypeError, "if_free() takes a tuple of locks and a function");
    PyObject *locks = arguments[0], *result = NULL, *type, *error, *trace;
    Py_ssize_t held = 0;
    for (; held < PyTuple_GET_SIZE(locks); held++) {
        PyObject *answer = PyObject_CallMethod(PyTuple_GET_ITEM(locks, held), "acquire", "O", Py_False);
        bool is_held = answer == Py_True;
        Py_XDECREF(answer);
        if (!is_held)
            break;
    }
    if (held == PyTuple_GET_SIZE(locks))
        result = PyObject_Vectorcall(arguments[1], arguments + 2, count - 2, NULL);
    else if (!PyErr_Occurred())
        result = Py_NewRef(Py_None);
    PyErr_Fetch(&type, &error, &trace);
    while (held > 0)
        if (!succeeded(PyObject_CallMethod(PyTuple_GET_ITEM(locks, --held), "release", NULL)))
            PyErr_Clear(); /* `function` has forked, and this is the child, whose locks are new */
    PyErr_Restore(type, error, trace);
    return result;
}
